"""The side effects that a replica's functions request, as values. ``Replica.perform`` carries them out.

These functions are generators. Each action is performed before its generator continues, and a failure is raised at the
``yield``. Some actions wait, and the state may change meanwhile. The caller of ``perform`` does not wait with them. A
waiting generator is never resumed if its space is closed.
"""

from collections.abc import Callable, Generator, Hashable, Iterable, Sequence
from typing import Any, NamedTuple

from gossamer.crdt import Event as Changed
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.messages import LinkMessage
from gossamer.mesh.protocol.effects import Event, Slot
from gossamer.mesh.protocol.facts import Fact
from gossamer.mesh.protocol.reasons import DropReason
from gossamer.mesh.state.replica.model.log import Log
from gossamer.transport.base import KeyRange, Put
from gossamer.transport.frame import SignedFrame
from gossamer.transport.identity import NodeId, Origin


class Write(NamedTuple):
    """Apply ``deletes`` and then store ``puts``, without waiting. A failed commit is retried."""

    puts: Sequence[Put]
    deletes: Sequence[KeyRange] = ()


class Sweep(NamedTuple):
    """Delete these ranges of keys in the background, a few records at a time."""

    deletes: Sequence[KeyRange]


class Feed(NamedTuple):
    """Pass an event to the protocol stack."""

    event: Event


class EmitFact(NamedTuple):
    """Report a fact to observers."""

    fact: Fact


class EmitDropped(NamedTuple):
    """Report that something was dropped. These reports are rate-limited."""

    reason: DropReason


class Notify(NamedTuple):
    """Pass events to the watches of the space."""

    events: list[Changed]


class SendToPeer(NamedTuple):
    """Send a message to a linked peer."""

    peer: NodeId
    message: LinkMessage


class SendToHolders(NamedTuple):
    """Send a message to all peers that hold the space."""

    message: LinkMessage


class Seal(NamedTuple):
    """Sign the pending local writes."""


class SaveOwnFrames(NamedTuple):
    """Store the unsaved frames of the own ``log`` in one commit with these changes. A failed commit is retried.

    Every waiting ``flush`` then waits for this commit, and every waiting ``confirm`` begins again.
    """

    log: Log
    puts: Sequence[Put] = ()
    deletes: Sequence[KeyRange] = ()


class Discard(NamedTuple):
    """Drop the local writes that wait for a signature."""


class FailWrites(NamedTuple):
    """Fail every waiting ``flush``, because this node's operations ``first`` to ``last`` were undone."""

    reason: str
    first: int
    last: int


class EndFlushes(NamedTuple):
    """Complete every waiting ``flush`` whose writes are on disk."""


class LogSaved(NamedTuple):
    """Notify confirmations and compaction that more of a log is on disk."""

    slot: Slot


class Rebuild(NamedTuple):
    """Rebuild the document if it has operations that the logs no longer have, or if ``is_forced``."""

    is_forced: bool = False


class FailConfirms(NamedTuple):
    """Make ``confirm`` raise, because writes of this node were rejected."""


class RestartConfirms(NamedTuple):
    """Make the waiting calls of ``confirm`` begin again, because writes of this node have moved to another log."""


class FailFlushes(NamedTuple):
    """Fail every waiting ``flush`` with ``error``."""

    error: MeshError


class Reindex(NamedTuple):
    """Update the indexes of the tables, because the document has new blocks."""


class ReviewRights(NamedTuple):
    """Check all logs against the present rights of their writers (``revocation.py``)."""


class ForceCompaction(NamedTuple):
    """Compact the live document, because a stored record is damaged or missing (``forced_compaction.py``)."""


class OfferFrame(NamedTuple):
    """Process a frame as if it had just arrived."""

    frame: SignedFrame
    peer: NodeId | None


class Retry(NamedTuple):
    """Try again to apply the early frames of these logs."""

    origins: Iterable[Origin]


class Start(NamedTuple):
    """Run another generator concurrently. This one continues as soon as the other ends or waits."""

    actions: Actions


class Pause(NamedTuple):
    """Wait for ``pause_ns``. With 0, wait for the next turn of the event loop."""

    pause_ns: int


class YieldTurn(NamedTuple):
    """Wait for the next turn of the event loop, or for the pause that ``Journal.give_way_ns`` asks for."""


class TransactionEnd(NamedTuple):
    """Wait until no transaction is open. Of several generators that wait with one ``key``, only the last resumes."""

    key: Hashable


class RunOnThread(NamedTuple):
    """Run ``function`` on a thread. The ``yield`` returns its result, or raises its error."""

    function: Callable[[], object]


class Save(NamedTuple):
    """Wait until these records are on disk. Raises ``StorageFault`` if the commit fails."""

    puts: Sequence[Put]


class SaveWithRetry(NamedTuple):
    """Wait until these changes are on disk. A failed commit is retried."""

    puts: Sequence[Put]
    deletes: Sequence[KeyRange] = ()
    may_overtake: bool = False  # see ``Journal.append``


class SaveAhead(NamedTuple):
    """Commit once, without the journal, which may be waiting for the space. Raises ``StorageFault`` if that fails."""

    puts: Sequence[Put]
    deletes: Sequence[KeyRange]


type Action = (
    Write
    | Sweep
    | Feed
    | EmitFact
    | EmitDropped
    | Notify
    | SendToPeer
    | SendToHolders
    | Seal
    | SaveOwnFrames
    | Discard
    | FailWrites
    | EndFlushes
    | LogSaved
    | Rebuild
    | ReviewRights
    | ForceCompaction
    | OfferFrame
    | Retry
    | Start
    | Pause
    | YieldTurn
    | TransactionEnd
    | RunOnThread
    | Save
    | SaveWithRetry
    | SaveAhead
    | FailConfirms
    | RestartConfirms
    | FailFlushes
    | Reindex
)
type Deciding[T] = Generator[Action, Any, T]  # yields actions, and returns a result
type Actions = Deciding[None]
