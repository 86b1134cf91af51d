"""A space: a named set of typed objects that every member of the mesh holds. What applications use."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any

from crdt import Conflict, Document, Objects
from crdt.core.path import Step
from crdt.core.value import check_key
from gossamer.moved import Renamed
from mesh.errors import TransactionSpansAwait
from mesh.state.members.quorum import Level
from mesh.state.replica.rejected_writes import LostWrite, forget, writes
from mesh.state.replica.replica import Replica
from mesh.state.replica.watch import Watch
from mesh.transport.base import Timer

Confirm = Callable[[Replica, str, float | None], Awaitable[None]]


class Transaction:
    """``with space.transaction():`` all writes inside become one change, or none is kept."""

    __slots__ = ("_has_turned", "_inner", "_replica", "_timer")

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._has_turned = False
        self._timer: Timer | None = None
        self._inner: Any = None

    def __enter__(self) -> None:
        replica = self._replica
        self._inner = replica.doc.transaction()
        self._inner.__enter__()
        replica.writer.open_transaction = self
        env = replica.services.env
        self._timer = env.call_at(env.mono(), self._turn)  # rings only if the loop gets a turn before the end

    def _turn(self) -> None:
        self._has_turned = True

    def __exit__(
        self, kind: type[BaseException] | None, raised: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._timer is not None:
            self._timer.cancel()
        try:
            if self._has_turned and raised is None:
                raised = TransactionSpansAwait(self._replica.title)
                self._inner.__exit__(type(raised), raised, None)
                raise raised
            self._inner.__exit__(kind, raised, trace)
        finally:
            self._replica.writer.end_transaction(self._has_turned)


class Space(Objects):
    """One space. Reads are local and immediate. Writes are visible on this node at once, and are stored and sent a
    little later: ``flush`` and ``confirm`` wait for that.

    A write raises before anything changes: a ``CrdtError``, ``BacklogFull`` when too many writes wait for the disk, or
    ``SpaceReadOnly`` when writing to disk failed. Objects such as counters are references to a key: they hold no state,
    and stay valid.
    """

    def __init__(self, replica: Replica, confirm: Confirm) -> None:
        self._replica = replica
        self._confirm = confirm
        self._doc: Document = replica.doc
        self._path: tuple[Step, ...] = ()

    @property
    def name(self) -> str:
        return self._replica.title

    @property
    def actor(self) -> str:
        """The identity of this node in this space, as ``transfer`` of a bounded counter needs it. It stays the same
        after a restart (from one commit after its first use), and changes when the disk is lost."""
        self._replica.writer.keep_name()
        return self._replica.writer.own.actor

    @property
    def value(self) -> dict[str, Any]:
        """All values of the space by key, as a plain Python copy."""
        value: dict[str, Any] = self._doc.value
        return value

    def get(self, key: str, default: Any = None) -> Any:
        """The value of ``key`` as in ``value``, or ``default``."""
        return self._doc.get(key, default)

    def live_keys(self) -> list[str]:
        """The keys in ``value``."""
        return self._doc.live_keys()

    @property
    def clock(self) -> dict[str, int]:
        """The number of operations in this space, by actor."""
        return dict(self._doc.clock.items())

    def digest(self) -> str:
        """A hash of clock and values. Two nodes with the same changes have the same digest."""
        return self._doc.digest()

    def conflicts(self) -> list[Conflict]:
        """Places where concurrent writes left more than the value that is shown."""
        return self._doc.conflicts()

    @property
    def retired(self) -> dict[str, int]:
        """Where the logs of retired actors end."""
        return self._doc.retired

    def stats(self) -> dict[str, Any]:
        """What uses memory: see ``crdt.Document.stats``. Takes time in proportion to the size of the space."""
        return self._doc.stats()

    def transaction(self) -> Transaction:
        """A block whose writes become one change. An exception inside undoes all of them. So does an ``await`` during
        which other code ran: then the block raises ``TransactionSpansAwait`` at its end."""
        self._replica.writer.check_home()
        return Transaction(self._replica)

    def watch(self, key: str | None = None) -> Watch:
        """Iterate over changes from now on, in the whole space or of ``key``.

        A slow reader never slows down writers. If more than ``watch_events_max`` events wait, it receives only the
        latest event of each place, and ``coalesced`` counts the others. The last state is never lost.

        After a large snapshot, a key with a set or list of more than 10,000 elements, or with a text of some megabytes,
        gets an event also if it is unchanged.
        """
        self._replica.writer.check_home()
        if key is not None:
            check_key(key)
        return Watch(self._replica.watches, key, self._replica.services.config.watch_events_max)

    async def flush(self) -> None:
        """Return when all writes so far are on this node's disk. Raises ``SpaceReadOnly`` if that failed."""
        self._replica.writer.check_home()
        await self._replica.writer.flush()

    async def confirm(self, level: Level = "quorum", timeout: float | None = 5.0) -> None:
        """Return when this node's writes are on the disks of other members. ``level``: "one" other member, a "quorum"
        (more than half, including this node), or "all". Raises ``NotConfirmed`` after ``timeout`` seconds (None: no
        limit). The writes remain, and are still being sent."""
        self._replica.writer.check_home()
        await self._confirm(self._replica, level, timeout)

    def rejected_writes(self) -> list[LostWrite]:
        """Writes of this node that were on its disk but could not be merged, the oldest first. The event ``WritesLost``
        reported them. They stay on disk until ``clear_rejected_writes``. Raises ``StorageFault``."""
        self._replica.writer.check_home()
        return writes(self._replica.state)

    def clear_rejected_writes(self) -> None:
        """Delete the rejected writes."""
        self._replica.writer.check_home()
        self._replica.perform(forget(self._replica.state))

    lost, forget_lost = Renamed("rejected_writes"), Renamed("clear_rejected_writes")

    def __repr__(self) -> str:
        return f"Space({self.name!r})"
