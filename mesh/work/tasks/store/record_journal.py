"""The journal of a task in a record with named keepers.

Answers, cancels and changes of keepers are written by other nodes than the owner, each under a ballot of its own. So a
writer that is refused claims the record again, reads what was added, and repeats what of its own is missing. It stops
only if another node has started or ended the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Any

from msgspec import Raw

from mesh.core.extension import Context
from mesh.storage.errors import KeepersUnreachable, UnknownRecord
from mesh.storage.records.errors import NotWritten
from mesh.storage.records.log import rank
from mesh.storage.records.reader import Entry, Reader
from mesh.storage.records.records import Records
from mesh.storage.records.wire import CREATED, LINE_BYTES_MAX, Config, Header, Kind, Row, Term, Watch
from mesh.work.tasks.journal import values
from mesh.work.tasks.journal.entries import (
    Answered,
    AnyEntry,
    Cancelled,
    Ended,
    Large,
    Started,
    StepCompleted,
    StepFailed,
    TimedOut,
    decode,
    encode,
    large_of,
    reference,
    stored_of,
    with_stored,
)
from mesh.work.tasks.journal.head import decode_head
from mesh.work.tasks.journal.interface import Journal, Source, Write
from mesh.work.tasks.journal.status import Status
from mesh.work.tasks.store.duplicates import find_all, is_dropped

AGAIN_S, AGAIN_MAX_S, CUT_AGAIN_MAX_S = 0.02, 1.0, 10.0  # pauses between tries, doubled; changes of members end them
REPLACE_S = 1.0  # a new owner tries this long to replace dead keepers before it starts

Bodies = list[tuple[Kind, bytes]]
GetBlob = Callable[[str], Awaitable[bytes]]


def add_lines(bodies: Bodies, write: Write, after: int, term: Term) -> AnyEntry:
    """Add the lines of an entry to ``bodies``, which follow the line ``after``; the entry as it will be read."""
    entry = write.entry
    assert entry is not None
    if write.body:
        bodies.append((Kind.ENTRY, write.body))
        return entry
    value, first = memoryview(stored_of(entry)), after + len(bodies) + 1
    parts = [bytes(value[at : at + LINE_BYTES_MAX]) for at in range(0, len(value), LINE_BYTES_MAX)]
    entry = with_stored(entry, reference(Large(len(value), first, len(parts), term)))
    bodies += [*((Kind.PART, each) for each in parts), (Kind.ENTRY, encode(entry))]
    return entry


class RecordSource:
    """See ``journal.Source``. ``get_blob`` loads the large values of an imported task."""

    def __init__(self, records: Records, reader: Reader, get_blob: GetBlob, context: Context | None = None) -> None:
        self._records, self.reader, self._get_blob, self._context = records, reader, get_blob, context
        self.namespace = records.namespace
        self._last = 0  # the line of the last entry
        self._is_stale = False
        self._has_moved = False  # to another record, which is read from its beginning
        self._first: list[AnyEntry | None] = []

    def begin(self, bodies: Bodies) -> None:
        """This node has just created the record with these lines, so they need not be read."""
        self.reader.assume_current()
        self._first = [decode(body) for kind, body in bodies if kind is Kind.ENTRY]

    @property
    def is_behind(self) -> bool:
        return bool(self._first) or self._has_moved or self.reader.is_behind

    @property
    def notes(self) -> dict[str, Any]:
        return {name: values.decode(body) for name, body in self.reader.header.notes.items()}

    def again(self) -> Source:
        other = RecordSource(self._records, self._records.reader(self.reader.header), self._get_blob, self._context)
        other.reader.follow(self.reader)
        other._is_stale = not self.reader.header.is_sealed
        return other

    def follow(self, other: Source) -> None:
        if isinstance(other, RecordSource):
            self.reader.follow(other.reader)

    async def poll(self) -> None:
        try:
            await self.reader.poll()
        except UnknownRecord:
            if not await self._move():
                raise

    async def page(self) -> list[AnyEntry | None] | None:
        try:
            entries = None if self._has_moved else await self._page()
            if entries and isinstance(entries[-1], Ended) and is_dropped(entries[-1]):
                await self._move()
        except UnknownRecord:
            if not await self._move():
                raise
        if self._has_moved:
            self._has_moved = False
            return None
        return entries

    async def _page(self) -> list[AnyEntry | None] | None:
        if self._first:
            first, self._first = self._first, []
            return first
        if self._is_stale:
            await self.reader.poll()
            self._is_stale = False
        entries = await self.reader.page()
        if entries:
            self._last = entries[-1].seq
        return None if entries is None else [decode(each.body) for each in entries]

    async def wait(self, *, for_end: bool) -> None:
        if self._context is not None and self._context.guard is not None:
            self._context.guard.require_member("wait for a task")  # no change would reach this node
        try:
            await self.reader.wait(Watch.COMMIT if for_end else Watch.CHANGE)
        except UnknownRecord:
            if not await self._move():
                raise

    async def _move(self) -> bool:
        """If this record was a duplicate, continue in the one that counts; whether there is one."""
        header = self.reader.header
        if not header.head:
            return False
        records, _ = await find_all(self._records, header.id)
        for record in records:
            if record.header.key != header.key and record.is_of(decode_head(header.head).at_ms):
                self.reader = self._records.reader(record.header)
                self._first = []
                self._has_moved = True
                return True
        return False

    def holds_end(self) -> tuple[bool, bool]:
        header = self.reader.header
        if header.committed >= self._last:
            return True, False
        return self._records.members.minority_wait_s(header.config) == 0, True

    def missing(self) -> list[str]:
        members, header = self._records.members, self.reader.header
        return [] if header.is_sealed else [*map(members.trouble, members.missing(header.config))]

    async def load(self, stored: Raw) -> bytes:
        if (large := large_of(stored)) is None:
            return bytes(stored)
        return await (
            self._get_blob(large.blob) if large.blob else self.reader.parts(large.first, large.count, large.term)
        )

    async def note(self, name: str, value: Any) -> Any:
        return values.decode(await self._records.note(self.reader.header, name, values.encode(value)))


class RecordJournal(Journal):
    """See ``Journal``. ``is_owner``: it writes for the owner, or in its place; else it writes commands."""

    def __init__(self, records: Records, header: Header, rng: Random, get_blob: GetBlob, *, is_owner: bool) -> None:
        super().__init__(header.id)
        self._records, self._members, self._rng, self._is_owner = records, records.members, rng, is_owner
        self._writer = records.writer(header)
        self._source = RecordSource(records, self._writer, get_blob)
        self._seen = header  # the best header that the watcher or the writer has seen
        self._head = header.head  # of the log that ``status`` has
        self._base: tuple[int, Term] = 0, CREATED  # the last line that is committed, or was there at ``open``
        self._applied: set[tuple[int, Term]] = set()  # the entries behind it that ``status`` has
        self._unconfirmed: list[Write] = []  # sent, and not known to be committed
        self._is_stale = self._has_news = False  # others have written; their commands were read
        self._woken: asyncio.Future[None] | None = None
        self.has_sent = False

    # -- reading -----------------------------------------------------------------------------------------------------

    def begin(self, row: Row) -> None:
        """Instead of ``open``, for the writer that was granted the first ballot of this new record."""
        for line in row.lines:
            self.status.apply(decode(line.body))
        self._writer.assume_current()
        self._writer.use_first_ballot()
        self._base = row.header.seq, row.header.term

    async def open(self) -> None:
        await self._writer.poll(exact=True)
        await self._read_all()
        self._base, self._seen, self._head = (
            (self._writer.seq, self._writer.term),
            self._writer.header,
            self._writer.header.head,
        )

    async def _read_all(self) -> None:
        status = Status(self.status.id)
        self._writer.move_to(0, CREATED)
        while self._writer.is_behind:
            if (entries := await self._writer.page()) is None:
                status = Status(status.id)
            for each in entries or ():
                status.apply(decode(each.body))
        self.status = status

    @property
    def is_committed(self) -> bool:
        """Whether all that was read is known to be final."""
        return self._writer.header.committed >= self._writer.header.seq

    @property
    def config(self) -> Config:
        """The keepers, as last seen."""
        return max(self._seen, self._writer.header, key=rank).config

    async def load(self, stored: Raw) -> bytes:
        return await self._source.load(stored)

    def lacks_majority(self) -> bool:
        return bool(self._members.missing(self.config))

    def _see(self, header: Header) -> None:
        """Other keepers may be a majority again, although no member has changed."""
        before, self._seen = self._seen, header
        if header.config != before.config and self._members.missing(before.config):
            self.on_update()

    def _is_head_stale(self) -> bool:
        return bool(self._head) and decode_head(self._head).count != self.status.count

    async def _watch(self) -> None:
        reader = self._records.reader(self._writer.header)
        reader.assume_current()
        while True:
            reader.header = before = max(reader.header, self._writer.header, key=rank)
            reader.move_to(reader.header.seq, reader.header.term)
            try:
                await reader.wait(Watch.COMMIT)
            except KeepersUnreachable:
                await self._members.changed(CUT_AGAIN_MAX_S)
            self._see(header := reader.header)
            if (
                header is not before
                and rank(header) > rank(self._writer.header)
                and header.term != self._writer.own_term
            ):
                if header.head != self._head or header.is_sealed:
                    self._is_stale = True
                if self._is_stale or self._unconfirmed:
                    self.flush()

    # -- writing -----------------------------------------------------------------------------------------------------

    def flush(self) -> None:
        super().flush()
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def _send_all(self) -> None:
        writer, pause = self._writer, AGAIN_S
        while (self._pending or self._unconfirmed or self._is_stale or self._has_news) and not self.is_lost:
            is_idle = writer.is_provisional and not self._pending and not self._is_stale and self.lacks_majority()
            try:
                if is_idle:
                    await self._pause(CUT_AGAIN_MAX_S, is_woken=True)
                    continue
                if writer.own_term is None or self._is_stale or (writer.is_provisional and not self.lacks_majority()):
                    await self._claim()
                if not self.is_lost:
                    await self._send()
                pause = AGAIN_S
            except (NotWritten, KeepersUnreachable):
                writer.own_term, lacks_majority = None, self.lacks_majority()
                wait_s = pause * (0.5 + self._rng.random())  # two writers must not refuse each other for ever
                if lacks_majority and not self.is_exclusive:
                    wait_s = min(wait_s, self._members.minority_wait_s(self.config) or wait_s)
                await self._pause(wait_s, is_woken=False)
                pause = min(2 * pause, CUT_AGAIN_MAX_S if lacks_majority and self._watching else AGAIN_MAX_S)

    async def _pause(self, seconds: float, *, is_woken: bool) -> None:
        self._woken = asyncio.get_running_loop().create_future() if is_woken or seconds > AGAIN_MAX_S else None
        await self._members.changed(seconds, self._woken)

    async def _claim(self) -> None:
        """Get a ballot, or else the right to continue as a minority; then catch up with the record."""
        writer = self._writer
        if rank(self._seen) > rank(writer.header):
            writer.header = self._seen
        await writer.poll(exact=True)
        self._see(header := writer.header)
        if not header.is_sealed:
            is_regular = self._is_owner and header.head and not header.term[2]
            if is_regular and decode_head(header.head).epoch > self.status.epoch[0]:
                self._lose()  # without a claim, which would disturb the new owner
                return
            if self.lacks_majority() and not self.is_exclusive:
                writer.fork()
            else:
                await writer.claim()
        await self._catch_up()
        if self.is_lost:
            return
        if writer.header.is_sealed:
            self._confirm(len(writer.header.config.keepers))
            self._lose()
        elif writer.header.config.joining and not writer.is_provisional:
            await writer.change_keepers(())
        self._is_stale = False

    async def _catch_up(self) -> None:
        """Read what follows the last committed line. Apply what others wrote, and queue again what is missing."""
        writer, entries = self._writer, list[Entry]()
        writer.move_to(*self._base)
        while writer.is_behind:
            if (page := await writer.page()) is None:  # it began on lines of a minority, which were replaced
                self._lose()
                return
            entries += page
        present = {(each.seq, each.term) for each in entries}
        foreign = [decode(each.body) for each in entries if (each.seq, each.term) not in self._applied]
        missing = [each for each in self._unconfirmed if each.at not in present]
        is_minority_start = any(isinstance(each.entry, Started) and each.at and each.at[1][2] for each in missing)
        if is_minority_start or (self._is_owner and any(isinstance(each, Started | Ended) for each in foreign)):
            self._lose()
            return
        if self._applied <= present:
            for each in foreign:
                self.status.apply(each)
        else:
            await self._read_all()
        if foreign and not self._is_due():
            self._lose()
            return
        self._applied, self._head = present, writer.header.head
        self._has_news |= bool(foreign)
        self._unconfirmed = [each for each in self._unconfirmed if each.at in present]
        self._pending[:0] = missing
        if any(isinstance(each, Answered) for each in foreign) and any(map(_was_given_up, missing)):
            self._drop_branch()

    def _drop_branch(self) -> None:
        """The function gave up on a question in a minority, while a majority accepted an answer. What it did since does
        not count, except the outcome of a ``once``, which has happened."""
        kept = [each for each in self._pending if _ends_once(each, self.status)]
        self.backlog -= sum(each.size for each in self._pending) - sum(each.size for each in kept)
        self._pending = kept
        self.on_conflict()

    async def _send(self) -> None:
        writer, bodies = self._writer, Bodies()
        writes, self._pending, term = self._pending, [], writer.own_term
        assert term is not None
        for write in writes:
            if write.entry is not None:
                self.status.apply(add_lines(bodies, write, writer.seq, term))
                write.at = writer.seq + len(bodies), term
                self._applied.add(write.at)
        self._unconfirmed += writes
        self._head, self.has_sent = encode(self.status.head()), True
        patient = any(each.is_patient for each in writes)
        copies = await writer.append(bodies or [(Kind.EMPTY, b"")], self._head, patient=patient)
        if writer.is_provisional:
            for write in self._unconfirmed:
                if not write.is_decision:
                    write.finish(copies)
        else:
            if self.status.is_over or not self._is_owner:
                writer.commit(self.status.sealed_keep_ms)
            self._confirm(copies)
        if self._has_news:
            self._has_news = False
            self.on_update()

    def _confirm(self, copies: int) -> None:
        """A majority has all that was sent."""
        for write in self._unconfirmed:
            self.backlog -= write.size
            write.finish(copies)
        self._unconfirmed.clear()
        self._applied.clear()
        self._base = self._writer.seq, self._writer.term

    async def replace_dead_keepers(self) -> None:
        header = self._writer.header
        target = self._members.target(header.id, header.config.keepers, is_urgent=True)
        if header.config.joining or {*target} <= {*header.config.keepers} or self.lacks_majority():
            return
        writer = self._records.writer(header)
        with suppress(NotWritten, KeepersUnreachable, UnknownRecord, TimeoutError):
            async with asyncio.timeout(REPLACE_S):
                await writer.prepare(target)
                await writer.poll(exact=True)
                await writer.claim()
                if writer.header.config == header.config:
                    writer.assume_current()
                    await writer.change_keepers(target)


def _was_given_up(write: Write) -> bool:
    """Whether the function has seen this timeout or cancellation."""
    return isinstance(write.entry, Cancelled) or (
        isinstance(write.entry, TimedOut) and write.done is not None and write.done.done()
    )


def _ends_once(write: Write, status: Status) -> bool:
    return isinstance(write.entry, StepCompleted | StepFailed) and write.entry.name in status.begun
