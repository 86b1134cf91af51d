"""The interfaces between a task and the record that holds its journal."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Raw

from gossamer.mesh.extensions.records.wire import LINE_BYTES_MAX, Term
from gossamer.mesh.extensions.tasks.journal.entries import NOTHING, JournalEntry, encode, stored_of, with_stored
from gossamer.mesh.extensions.tasks.journal.errors import UnfitValue
from gossamer.mesh.extensions.tasks.journal.large_values import INLINE_BYTES_MAX, VALUE_BYTES_MAX
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.transport.tasks import start_later

GATHER_S = 0.05  # an entry that no caller waits for is delayed by this time, so that others can be sent with it
BACKLOG_BYTES_MAX = 64 << 20  # size of entries that no majority has yet
ENTRY_BYTES_MAX = LINE_BYTES_MAX - 128  # leaves space for the reference to a large value


class Source(Protocol):
    """Reads a journal. Methods raise ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``."""

    @property
    def is_behind(self) -> bool:
        """Whether ``page`` has more."""

    @property
    def notes(self) -> dict[str, Any]:
        """The notes of the record, as last seen."""

    def again(self) -> Source:
        """Return another reader of the same record, which starts at its beginning."""

    def follow(self, other: Source) -> None:
        """Learn what ``other`` has seen of the keepers, so that ``page`` reads as far."""

    async def poll(self) -> None:
        """Ask the keepers now."""

    async def page(self) -> list[JournalEntry | None] | None:
        """Return the next entries, or None if earlier ones were replaced. The next page is then the first again."""

    async def wait(self, *, for_end: bool) -> None:
        """Return when there may be more entries. With ``for_end``, it need only return for the end of the task."""

    def holds_end(self) -> tuple[bool, bool]:
        """Return whether the last entry read may be shown as the end, and whether that end is provisional."""

    def is_restored(self) -> bool:
        """Whether a keeper holds the task, because its copy is from a backup."""

    def missing(self) -> list[str]:
        """Describe each keeper that is needed for a majority and cannot vote."""

    async def load(self, stored: Raw) -> bytes:
        """Return the encoded value, and fetch it if it is large. This may also raise ``UnknownBlob``."""

    async def note(self, name: str, value: Any) -> Any:
        """Add a note to the record, and return the value that is then stored under ``name``."""


@dataclass(slots=True, eq=False)
class Write:
    """An entry that is queued or sent, and not yet known to be committed."""

    entry: JournalEntry | None  # None only waits for the writes before it
    body: bytes = b""  # the encoded entry; empty if its value needs lines of its own
    size: int = 0  # the bytes that it adds to the backlog
    done: asyncio.Future[int] | None = None  # receives the number of copies
    is_decision: bool = False  # it is done only when a majority has it
    with_grace: bool = False  # it waits a moment for all keepers
    at: tuple[int, Term] | None = None  # the number and the term of its line, once it was sent

    def finish(self, copies: int) -> None:
        if self.done is not None and not self.done.done():
            self.done.set_result(copies)


def prepare(entry: JournalEntry) -> Write:
    """Check the size of an entry, and encode it unless its value is large. Raises ``UnfitValue``.

    The check comes before the entry is queued, so that the caller gets the error and the status never has the entry.
    """
    size = len(stored_of(entry))
    if size <= INLINE_BYTES_MAX:
        body = encode(entry)
        if len(body) <= ENTRY_BYTES_MAX:
            return Write(entry, body, size=len(body))
    if size > VALUE_BYTES_MAX:
        raise UnfitValue("the value", f"it is {size} bytes, and the limit is {VALUE_BYTES_MAX}; put it into node.blobs")
    # Only the value can be split over several lines. All other fields must fit into one.
    without_value = with_stored(entry, NOTHING) if hasattr(entry, "stored") else entry
    rest = len(encode(without_value))
    if rest > ENTRY_BYTES_MAX:
        raise UnfitValue(
            "this call", f"its texts, schema and `about` total {rest} bytes; the limit is {ENTRY_BYTES_MAX}"
        )
    return Write(entry, size=size + rest)


class JournalListener(Protocol):
    """The callbacks by which a journal reports to the ``TaskRun`` that writes it."""

    def update(self) -> None:
        """React to a command, or to new keepers."""

    def on_unanimous(self) -> None:
        """React to a record that every keeper has accepted, before the first write after its creation."""

    def on_conflict(self) -> None:
        """React to an outcome that the function saw in a minority, while the majority has recorded another."""

    def on_lost(self, error: Exception | None) -> None:
        """React to a journal that can write no more. Without ``error``, another node has taken the task over."""


class TaskJournal(ABC):
    """Writes the entries of one task in order, several at once, for as long as it takes.

    ``status`` has the entries that were read or sent. Once it ``is_lost``, the futures of its writes stay pending.
    """

    def __init__(self, id: str) -> None:
        self.status = Status(id)
        self.is_exclusive = False  # every write needs a majority
        self.is_lost = False
        self.backlog = 0  # the bytes of the entries that no majority has yet
        self._listener: JournalListener | None = None  # only the journal of a run has one
        self._lost: asyncio.Future[Exception | None] | None = None  # see ``write_last``
        self._is_due: Callable[[], bool] = lambda: True  # the condition of ``finish``
        self._pending: list[Write] = []
        self._sending: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._jobs: dict[str, asyncio.Task[None]] = {}  # see ``run_beside``
        self._timer: asyncio.TimerHandle | None = None

    @abstractmethod
    async def open(self) -> None:
        """Read the journal. Raises what a ``Source`` raises."""

    @abstractmethod
    async def load(self, stored: Raw) -> bytes:
        """See ``Source``."""

    @abstractmethod
    def lacks_majority(self) -> bool:
        """Return whether too few keepers are reachable for a decision."""

    @abstractmethod
    async def _send_all(self) -> None:
        """Send until nothing is left."""

    @abstractmethod
    async def _watch(self) -> None:
        """Notice what others write, until this is cancelled."""

    @abstractmethod
    async def replace_dead_keepers(self) -> None:
        """Try to replace keepers whose process has ended."""

    def attach(self, listener: JournalListener) -> None:
        """Report to ``listener`` until ``close``. A run is made from its journal, so it cannot be passed earlier."""
        self._listener = listener

    def add(self, entry: JournalEntry) -> None:
        """Queue an entry, to be sent with the next write or after ``GATHER_S``. Raises ``UnfitValue``."""
        self.defer(entry)
        if self._timer is None and self._sending is None and not self.is_lost:
            self._timer = asyncio.get_running_loop().call_later(GATHER_S, self.flush)

    def defer(self, entry: JournalEntry) -> None:
        """Queue an entry without a timer, to be sent with the next write or by ``watch``. Raises ``UnfitValue``."""
        self._queue(prepare(entry))

    def write(
        self, entry: JournalEntry | None, *, decision: bool = False, with_grace: bool = False
    ) -> asyncio.Future[int]:
        """Send an entry now. Raises ``UnfitValue``.

        The future receives the number of copies when a majority has this entry and all before it. Unless the entry is a
        ``decision``, a minority is enough once it has stopped waiting for the others. With ``with_grace``, the write
        waits a moment for all keepers.
        """
        write = Write(None) if entry is None else prepare(entry)
        write.done = asyncio.get_running_loop().create_future()
        # Entries stay in memory until a majority has them. Beyond the limit the caller must wait for one, or a task
        # in a minority would fill the memory.
        write.is_decision = decision or self.backlog > BACKLOG_BYTES_MAX
        write.with_grace = with_grace
        self._queue(write)
        self.flush()
        return write.done

    async def finish(self, entry: JournalEntry | None, is_due: Callable[[], bool] = lambda: True) -> bool:
        """Open the journal, write one last entry if ``is_due()`` holds, and close the journal.

        Return whether the entry was written. Raises what ``open`` raises.
        """
        try:
            await self.open()
            if is_due():
                # Another node may write first, for example a retry. The condition is then checked again.
                self._is_due = is_due
                return await self.write_last(entry, decision=True) and not self.is_lost
            await self.update_head()
            return False
        finally:
            self.close()

    async def update_head(self) -> None:
        """Repair a head that lags behind the entries. Call this if there is nothing to write after ``open``.

        A writer that dies during a long write leaves such a head. The coordinator decides by the head, so it would
        repeat the same wrong decision for ever.
        """
        if self._is_head_stale():
            await self.write_last(None, decision=False)

    @abstractmethod
    def _is_head_stale(self) -> bool:
        """Return whether the head of the record lags behind its entries."""

    async def write_last(self, entry: JournalEntry | None, *, decision: bool) -> bool:
        """``write`` and wait. If the journal is lost first, raise its error or return False, without ``on_lost``."""
        lost: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self._lost = lost
        written = self.write(entry, decision=decision)
        # If the journal is lost, ``written`` stays pending for ever.
        await asyncio.wait((written, lost), return_when=asyncio.FIRST_COMPLETED)
        if written.done():
            return True
        error = lost.result()
        if error is not None:
            raise error
        return False

    @property
    def is_idle(self) -> bool:
        """Whether a majority has all that was written, and all commands that were read are reported."""
        return not self._pending and self._sending is None

    def fill(self) -> tuple[int, int]:
        """Return the bytes that no majority has yet, and their limit."""
        return self.backlog, BACKLOG_BYTES_MAX

    def release(self, entry: JournalEntry) -> None:
        """Write one last entry; ``on_lost`` follows when a majority has it."""
        written = self.write(entry, decision=True)
        written.add_done_callback(lambda _: self._lose())

    def _queue(self, write: Write) -> None:
        if not self.is_lost:
            self._pending.append(write)
            self.backlog += write.size

    def flush(self) -> None:
        """Start to send the queued entries."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        # A single sender keeps the entries in order. One that is running also sends those that were queued since.
        if self._sending is None and not self.is_lost:
            self._sending = start_later(self._guarded(self._send_all), "entries of a task")

    def watch(self) -> None:
        """Send the queued entries, and from now on notice commands and a new owner."""
        if self._pending:
            self.flush()
        if self._watching is None and not self.is_lost:
            self._watching = start_later(self._guarded(self._watch), "commands for a task")

    def run_beside(self, work: Callable[[], Any], name: str) -> None:
        """Start ``work``, once for each name. It is cancelled with the journal, and ``on_lost`` gets its error."""
        if name not in self._jobs and not self.is_lost:
            self._jobs[name] = start_later(self._guarded(work), name)

    async def _guarded(self, work: Callable[[], Any]) -> None:
        try:
            await work()
        except Exception as error:  # noqa: BLE001 - whatever it is, the owner of the task must learn of it
            self._lose(error)
        finally:
            if self._sending is asyncio.current_task():
                self._sending = None

    def _lose(self, error: Exception | None = None) -> None:
        lost = self._lost
        listener = self._listener
        self.close()
        if lost is not None:
            lost.set_result(error)
        elif listener is not None:
            listener.on_lost(error)

    def close(self) -> None:
        """Stop writing and watching, and drop the entries that were not sent."""
        self.is_lost = True
        self._pending = []
        self._lost = None
        # The run refers to this journal, and only the garbage collector frees such a cycle.
        self._listener = None
        for job in (self._timer, self._sending, self._watching, *self._jobs.values()):
            if job is not None and job is not asyncio.current_task():
                job.cancel()
        # The traceback of the cancelled watcher refers to this journal, which would be another cycle.
        self._watching = None
        self._jobs.clear()
