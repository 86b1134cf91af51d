"""The authenticated identity of a caller, as handlers, capabilities and tasks see it."""

from dataclasses import dataclass

from gossamer.mesh.trust.statements import Role


@dataclass(frozen=True, slots=True)
class Principal:
    """Who has called, in a mesh with invitations: the ``name`` and the ``role`` of its invitation.

    ``via`` is empty for a member, which has proven its name. For a client, and for a caller of a gateway or the page,
    it names the member that vouches for it. ``role`` is then at most that of this member.
    """

    name: str
    role: Role
    via: str = ""
