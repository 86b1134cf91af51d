"""The interface through which a replica calls its owner, ``Spaces``, without importing the rest of the package."""

from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass

from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.protocol.effects import Slot
from gossamer.transport.identity import NodeId, Origin


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaOwner:
    """The callbacks of a replica. One object serves all replicas of a node."""

    # What a replica reports.
    before_seal: Callable[[], None]  # a frame is about to be signed
    on_durable: Callable[[str, list[Origin]], None]  # more of these logs of a stream is on disk
    on_transaction_end: Callable[[], None]  # received frames may have waited for it
    spread: Callable[[str, LinkMessage], None]  # sends to the peers that hold a stream

    # What it asks about other members.
    awaited: Container[Slot]  # a live view of the logs that a member wants confirmed
    count_holders: Callable[[str], int]  # how many members hold a stream, including this node
    backlog_starts: Callable[[str], Mapping[Origin, int]]  # see ``Backlogs.starts``
    has_ended: Callable[[Origin], bool]  # whether the writer is a visitor that has ended
    knows_other_disk: Callable[[], bool]  # also one that is offline
    name_of: Callable[[NodeId], str]  # also of a member that is known only from disk
