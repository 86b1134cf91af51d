"""The errors that are raised when a task record or the Raft group lacks a quorum."""

from collections.abc import Mapping

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.transport.identity import NodeId

__all__ = ["NoQuorum"]


class NoQuorum(KeepersUnreachable):
    """A call needs a majority: of the keepers of the task ``record``, or of the voters if that is empty.

    ``nodes`` did not take part, and ``missing`` names them. ``may_take_effect``: one of them may have stored the
    write, so it can still count. Repeating a call for a task is harmless.
    """

    _has_no_voters = False  # none were bootstrapped, so this is no outage

    def __init__(
        self, record: str, missing: Mapping[NodeId, str], what: str, *, may_take_effect: bool, are_full: bool = False
    ) -> None:
        """``missing`` has the name of each node with the cause. ``are_full`` means that all their disks are full."""
        remedy = "Try again when they are back, or run `gossamer retire NAME` for a member that is lost for good"
        if are_full:
            remedy = "Free space on the disk, and try again. `gossamer doctor` there shows what to delete, and how"
        outcome = "It may still take effect" if may_take_effect else "Nothing changed"
        cause = ", ".join(missing.values()) or "they have just restarted, are slow, or are busy with other writers"
        MeshError.__init__(self, f"{what} needs a majority of the keepers of {record}: {cause}. {outcome}. {remedy}")
        self.record = record
        self.nodes = tuple(missing)
        self.may_take_effect = may_take_effect
        self.missing = tuple(missing.values())


class NotWritten(MeshError):
    """A claim or a write has found no majority. The writer reads the record, and claims it again."""
