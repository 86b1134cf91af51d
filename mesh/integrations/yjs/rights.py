"""Access control for Yjs rooms: in a mesh by invitation, a room has the permissions of the space that stores it."""

from gossamer.mesh.core.extension import Extension
from gossamer.mesh.trust.policy import space_need
from gossamer.mesh.trust.statements import Access


class RoomRights(Extension):
    """Gives rooms the node's view of roles and grants."""

    def allows(self, space: str, access: Access, caller: str = "") -> bool:
        """Whether ``caller`` has this right. The default is this node."""
        return self.context.rights.allows(caller or self.context.id, space_need(space, access))

    def require_write(self, space: str) -> None:
        """Raise ``AccessDenied`` unless this node may write."""
        self.context.rights.require(space_need(space, "write"), self.context.id)
