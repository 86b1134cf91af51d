"""The interfaces between a task and the record that holds its journal."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Raw

from mesh.storage.records.wire import LINE_BYTES_MAX
from mesh.transport.tasks import start_later
from mesh.work.tasks.journal.entries import INLINE_BYTES_MAX, NOTHING, AnyEntry, encode, stored_of, with_stored
from mesh.work.tasks.journal.errors import UnfitValue
from mesh.work.tasks.journal.status import Status

GATHER_S = 0.05  # an entry that no caller waits for waits this long for others
BACKLOG_BYTES_MAX = 64 << 20  # of entries that no majority has yet
ENTRY_BYTES_MAX = LINE_BYTES_MAX - 128  # leaves room for the reference to a large value
VALUE_BYTES_MAX = 1 << 30


class Source(Protocol):
    """Reads a journal. Methods raise ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``."""

    @property
    def is_behind(self) -> bool:
        """Whether ``page`` has more."""

    @property
    def notes(self) -> dict[str, Any]:
        """The notes of the record, as last seen."""

    def again(self) -> Source:
        """Another reader of the same record, at its beginning."""

    def follow(self, other: Source) -> None:
        """Learn what ``other`` has seen of the keepers, so that ``page`` reads as far."""

    async def poll(self) -> None:
        """Ask the keepers now."""

    async def page(self) -> list[AnyEntry | None] | None:
        """The next entries. None: those before were replaced, and all are read again."""

    async def wait(self, *, for_end: bool) -> None:
        """Return when there may be more; with ``for_end`` it need not return for other entries than the end."""

    def holds_end(self) -> tuple[bool, bool]:
        """Whether the last entry read may be shown as the end of the task, and whether that is provisional."""

    def missing(self) -> list[str]:
        """Words for each keeper that is needed for a majority, and cannot vote."""

    async def load(self, stored: Raw) -> bytes:
        """The encoded value. Raises also ``UnknownBlob``."""

    async def note(self, name: str, value: Any) -> Any:
        """Leave a note, and return what is under that name."""


@dataclass(slots=True, eq=False)
class Write:
    """An entry on its way; None only waits for those before it. ``body``: its encoding, unless its value is large.
    ``at``: where it was sent to. ``done``: gets the number of copies."""

    entry: AnyEntry | None
    body: bytes = b""
    size: int = 0
    done: asyncio.Future[int] | None = None
    is_decision: bool = False
    is_patient: bool = False
    at: tuple[int, tuple[int, int, int]] | None = None

    def finish(self, copies: int) -> None:
        if self.done is not None and not self.done.done():
            self.done.set_result(copies)


def prepare(entry: AnyEntry) -> Write:
    """An entry, checked before anything counts it. Raises ``UnfitValue``."""
    size = len(stored_of(entry))
    if size <= INLINE_BYTES_MAX and len(body := encode(entry)) <= ENTRY_BYTES_MAX:
        return Write(entry, body, len(body))
    if size > VALUE_BYTES_MAX:
        raise UnfitValue("the value", f"it has {size} bytes, and at most {VALUE_BYTES_MAX} fit; put it into node.blobs")
    rest = len(encode(with_stored(entry, NOTHING) if hasattr(entry, "stored") else entry))
    if rest > ENTRY_BYTES_MAX:
        raise UnfitValue("this call", f"its texts, schema and `about` have {rest} bytes, of {ENTRY_BYTES_MAX} at most")
    return Write(entry, b"", size + rest)


class Journal(ABC):
    """Writes the entries of one task in order, several at once, for as long as it takes.

    ``status`` has the entries that were read or sent. ``on_update`` is called for commands and new keepers.
    ``on_lost`` is called when this writer can write no more, with an error unless another node has taken over; the
    futures of its writes then stay pending.
    """

    def __init__(self, id: str) -> None:
        self.status = Status(id)
        self.on_update: Callable[[], object] = _nothing
        self.on_conflict: Callable[[], object] = _nothing  # what the function saw in a minority is not what counts
        self.on_lost: Callable[[Exception | None], object] = _nothing
        self.is_exclusive = False  # every write needs a majority
        self.is_lost = False
        self.backlog = 0  # bytes
        self._is_due: Callable[[], bool] = lambda: True  # asked again when others have written
        self._pending: list[Write] = []
        self._sending: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @abstractmethod
    async def open(self) -> None:
        """Read the journal. Raises what a ``Source`` raises."""

    @abstractmethod
    async def load(self, stored: Raw) -> bytes:
        """See ``Source``."""

    @abstractmethod
    def lacks_majority(self) -> bool:
        """Whether too few keepers are present for a decision."""

    @abstractmethod
    async def _send_all(self) -> None:
        """Send until nothing is left."""

    @abstractmethod
    async def _watch(self) -> None:
        """Notice what others write, until this is cancelled."""

    @abstractmethod
    async def replace_dead_keepers(self) -> None:
        """Try to replace keepers whose process has ended."""

    def add(self, entry: AnyEntry) -> None:
        """Write it soon, with what comes next. Raises ``UnfitValue``."""
        self._queue(prepare(entry))
        if self._timer is None and self._sending is None and not self.is_lost:
            self._timer = asyncio.get_running_loop().call_later(GATHER_S, self.flush)

    def write(self, entry: AnyEntry | None, *, decision: bool = False, patient: bool = False) -> asyncio.Future[int]:
        """Write it now. The future gets the number of copies when a majority has it and all before it; unless it is a
        ``decision``, also when a minority has it after its wait. ``patient``: wait a moment for all keepers. Raises
        ``UnfitValue``."""
        write = Write(None) if entry is None else prepare(entry)
        write.done = asyncio.get_running_loop().create_future()
        write.is_decision, write.is_patient = decision or self.backlog > BACKLOG_BYTES_MAX, patient
        self._queue(write)
        self.flush()
        return write.done

    async def finish(self, entry: AnyEntry | None, is_due: Callable[[], bool] = lambda: True) -> bool:
        """Open the journal, write one last entry if it is still due then, and close. Returns whether it was written.
        Raises what ``open`` raises."""
        try:
            await self.open()
            if is_due():
                self._is_due = is_due
                return await self._write_last(entry, decision=True)
            await self.update_head()
            return False
        finally:
            self.close()

    async def update_head(self) -> None:
        """For a writer that has nothing to write after ``open``. A writer that died amid a long write has left a head
        that lags behind the entries, by which the coordinator would judge wrongly for ever."""
        if self._is_head_stale():
            await self._write_last(None, decision=False)

    @abstractmethod
    def _is_head_stale(self) -> bool:
        """Whether the head of the record lags behind its entries."""

    async def _write_last(self, entry: AnyEntry | None, *, decision: bool) -> bool:
        lost: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        self.on_lost = lost.set_result
        await asyncio.wait((self.write(entry, decision=decision), lost), return_when=asyncio.FIRST_COMPLETED)
        if lost.done() and (wrong := lost.result()) is not None:
            raise wrong
        return not lost.done()

    def fill(self) -> tuple[int, int]:
        """The bytes that no majority has yet, and their limit."""
        return self.backlog, BACKLOG_BYTES_MAX

    def release(self, entry: AnyEntry) -> None:
        """Write one last entry; ``on_lost`` follows when a majority has it."""
        self.write(entry, decision=True).add_done_callback(lambda _: self._lose())

    def _queue(self, write: Write) -> None:
        if not self.is_lost:
            self._pending.append(write)
            self.backlog += write.size

    def flush(self) -> None:
        """Send what waits."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._sending is None and not self.is_lost:
            self._sending = start_later(self._guarded(self._send_all), "entries of a task")

    def watch(self) -> None:
        """From now on notice commands, and a new owner."""
        if self._watching is None and not self.is_lost:
            self._watching = start_later(self._guarded(self._watch), "commands for a task")

    async def _guarded(self, work: Callable[[], Any]) -> None:
        try:
            await work()
        except Exception as wrong:  # noqa: BLE001 - whatever it is, the owner of the task must learn of it
            self._lose(wrong)
        finally:
            if self._sending is asyncio.current_task():
                self._sending = None

    def _lose(self, wrong: Exception | None = None) -> None:
        on_lost = self.on_lost
        self.close()
        on_lost(wrong)

    def close(self) -> None:
        """Write no more."""
        self.is_lost, self._pending = True, []
        self.on_update = self.on_conflict = self.on_lost = _nothing  # they refer to the run, which refers to this
        for each in (self._timer, self._sending, self._watching):
            if each is not None and each is not asyncio.current_task():
                each.cancel()
        self._watching = None  # the traceback of its cancel refers to this


def _nothing(*_: object) -> None:
    """No caller listens."""
