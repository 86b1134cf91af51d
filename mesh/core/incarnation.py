"""Stores a node's incarnation when it rises. Otherwise the next run would start below it, and seem to have left."""

from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.mesh.state.replica.logs.secret_change import META

INCARNATION = b"incarnation"  # in ``META``: the highest that this node has used


class StoredIncarnation:
    """Follows the incarnation of a running node. The node stores the first one of a run itself."""

    def __init__(self, journal: Journal, incarnation: int, *, has_disk: bool) -> None:
        self._journal = journal
        self._stored = incarnation
        self._has_disk = has_disk

    def update(self, incarnation: int) -> None:
        """Store ``incarnation`` with the next commit, if it is new."""
        if self._has_disk and incarnation > self._stored and not self._journal.is_closed:
            self._stored = incarnation
            self._journal.append([(META, INCARNATION, incarnation.to_bytes(8, "big"))], saved=nothing)
