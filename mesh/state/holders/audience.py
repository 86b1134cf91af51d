"""Decides which members may receive a space: all of them, or only those that hold a partial or private space."""

from collections.abc import Callable

from gossamer.mesh.protocol.generations import read_stream
from gossamer.transport.identity import NodeId


class Audience:
    """Tracks the limited streams, which are never announced or sent by gossip. There are two kinds:

    - ``partial`` streams, which any member may hold. The directory lists those that do.
    - Spaces in a private namespace. Their holders are ``fixed``: they are the set that ``members`` returns for the
      name of the space. The directory does not list them.

    ``may_keep`` returns whether a member may be a keeper of a partial space. When either function changes its answers,
    call ``Holders.audience_changed``.
    """

    def __init__(
        self, *, members: Callable[[str], frozenset[NodeId] | None] | None, may_keep: Callable[[NodeId, str], bool]
    ) -> None:
        self.partial: set[str] = set()  # a stream stays partial until it is dropped
        self.members = members  # None in a mesh without invitations
        self.may_keep = may_keep

    def fixed(self, stream: str) -> frozenset[NodeId] | None:
        """Return the only members that may hold ``stream``, or ``None`` if any member may."""
        if self.members is None:
            return None
        title, _ = read_stream(stream)
        return self.members(title)

    def is_limited(self, stream: str) -> bool:
        return stream in self.partial or (self.members is not None and self.fixed(stream) is not None)

    def allows(self, member: NodeId, stream: str) -> bool:
        """Whether ``member`` may hold ``stream``, and receive its frames, snapshots and heads."""
        fixed = self.fixed(stream)
        return fixed is None or member in fixed
