"""Writes the journal of a task to its replicated record, and recovers when another writer has come between.

Answers, cancels and changes of keepers are written by other nodes than the owner, each under a ballot of its own. So a
writer that is refused claims the record again, reads what was added, and repeats what of its own is missing. It stops
only if another node has started or ended the task.
"""

import asyncio
from contextlib import suppress
from random import Random
from typing import NamedTuple

from msgspec import Raw

from gossamer.mesh.extensions.records.errors import NotWritten
from gossamer.mesh.extensions.records.log import rank
from gossamer.mesh.extensions.records.reader import EntryLine
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.wire import CREATED, LINE_BYTES_MAX, Config, Header, Kind, Row, Term, Watch
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownRecord
from gossamer.mesh.extensions.tasks.journal.entries import (
    Answered,
    Asked,
    Cancelled,
    ChildAnswered,
    ChildAsked,
    ChildEnded,
    Ended,
    JournalEntry,
    OnceStarted,
    Started,
    StepCompleted,
    StepFailed,
    TimedOut,
    decode,
    encode,
    stored_of,
    with_stored,
)
from gossamer.mesh.extensions.tasks.journal.head import decode_head
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal, Write
from gossamer.mesh.extensions.tasks.journal.large_values import Large, reference
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.store.record_source import GetBlob, RecordSource
from gossamer.transport.backoff import pause_after
from gossamer.transport.upkeep import Upkeep

AGAIN_S = 0.03  # the first pause between tries; a change of members ends every pause
AGAIN_MAX_S = 1.0
MINORITY_AGAIN_MAX_S = 10.0  # while too few keepers are present for a majority
AGAIN_JITTER = 2 / 3  # more than usual, since two writers that retry in step fence each other again
REPLACE_S = 1.0  # a new owner tries this long to replace dead keepers before it starts

Bodies = list[tuple[Kind, bytes]]


class LineId(NamedTuple):
    """Identifies a line. Its number alone does not, since a line that is not committed may be replaced."""

    seq: int
    term: Term


class Snapshot(NamedTuple):
    """The status of the record ``key`` at a committed ``line``. One journal at a time may continue from it."""

    key: str
    line: LineId
    status: Status


def add_lines(bodies: Bodies, write: Write, after: int, term: Term) -> JournalEntry:
    """Add the lines of an entry to ``bodies``, which follow the line ``after``. Return the entry as it will be read."""
    entry = write.entry
    assert entry is not None
    if write.body:
        bodies.append((Kind.ENTRY, write.body))
        return entry
    value = memoryview(stored_of(entry))
    parts = [bytes(value[start : start + LINE_BYTES_MAX]) for start in range(0, len(value), LINE_BYTES_MAX)]
    first_seq = after + len(bodies) + 1
    entry = with_stored(entry, reference(Large(len(value), first_seq, len(parts), term)))
    # The parts come first, so that every copy that has the entry also has its value.
    bodies.extend((Kind.PART, part) for part in parts)
    bodies.append((Kind.ENTRY, encode(entry)))
    return entry


class RecordJournal(TaskJournal):
    """Implements ``TaskJournal``. With ``is_owner`` it writes for the owner or in its place, and otherwise commands."""

    def __init__(self, records: Records, header: Header, rng: Random, get_blob: GetBlob, *, is_owner: bool) -> None:
        super().__init__(header.id)
        self._records = records
        self._members = records.members
        self._rng = rng
        self._is_owner = is_owner
        self._writer = records.writer(header)
        self._source = RecordSource(records, self._writer, get_blob)
        self._seen = header  # the best header that the watcher or the writer has seen
        self._head = header.head  # of the log that ``status`` has
        self._base = LineId(0, CREATED)  # the last line that is committed, or was there at ``open``
        self._applied: set[LineId] = set()  # the entries after it that ``status`` has
        self._unconfirmed: list[Write] = []  # sent, and not known to be committed
        self._is_stale = False  # other nodes have written entries that are not read yet
        self._has_news = False  # such entries were read, and the listener was not notified yet
        self._woken: asyncio.Future[None] | None = None  # ends the current pause
        self.has_sent = False  # from then on a write may take effect, even if it seems to fail

    # -- reading -----------------------------------------------------------------------------------------------------

    def begin(self, row: Row) -> None:
        """Open the journal without asking the keepers. Only the writer that was granted the first ballot may."""
        for line in row.lines:
            apply_entry(self.status, decode(line.body))
        self._writer.assume_current()
        self._writer.use_first_ballot()
        self._base = LineId(row.header.seq, row.header.term)

    async def open(self, snapshot: Snapshot | None = None) -> None:
        writer = self._writer
        await writer.poll(exact=True)
        is_usable = snapshot is not None and snapshot.key == writer.header.key
        await self._read_all(snapshot if is_usable else None)
        self._base = LineId(writer.seq, writer.term)
        self._seen = writer.header
        self._head = writer.header.head

    def snapshot(self) -> Snapshot:
        """Call this only if all that was read and written is committed."""
        return Snapshot(self._writer.header.key, self._base, self.status)

    async def _read_all(self, snapshot: Snapshot | None = None) -> None:
        # The task may be running, and must not see a status that is half read.
        status = Status(self.status.id)
        self._writer.move_to(0, CREATED)
        if snapshot is not None:
            status = snapshot.status
            self._writer.move_to(*snapshot.line)
        while self._writer.is_behind:
            page = await self._writer.page()
            if page is None:
                # Lines were replaced, and the reader has returned to the beginning.
                status = Status(status.id)
                continue
            for entry in page:
                apply_entry(status, decode(entry.body))
        self.status = status

    @property
    def is_committed(self) -> bool:
        """Whether all that was read is known to be final."""
        header = self._writer.header
        # A line that races with the seal stays above ``committed`` for good. It follows the end, so it has no effect.
        return header.is_sealed or header.committed >= header.seq

    @property
    def header(self) -> Header:
        """The best copy, as last seen."""
        return max(self._seen, self._writer.header, key=rank)

    @property
    def config(self) -> Config:
        """The keepers, as last seen."""
        return self.header.config

    async def load(self, stored: Raw) -> bytes:
        return await self._source.load(stored)

    def lacks_majority(self) -> bool:
        return bool(self._members.missing(self.config))

    def _note_header(self, header: Header) -> None:
        former = self._seen.config
        self._seen = header
        # The new keepers may be a majority again. No member has changed, so nothing else would wake the task.
        if self._listener is not None and header.config != former and self._members.missing(former):
            self._listener.update()

    def _is_head_stale(self) -> bool:
        return bool(self._head) and decode_head(self._head).count != self.status.count

    async def _watch(self) -> None:
        writer = self._writer
        reader = self._records.reader(writer.header)
        reader.assume_current()
        while True:
            before = max(reader.header, writer.header, key=rank)
            reader.header = before
            reader.move_to(before.seq, before.term)
            try:
                await reader.wait(Watch.COMMIT)
            except KeepersUnreachable:
                with Upkeep():
                    await self._members.changed(MINORITY_AGAIN_MAX_S)
            header = reader.header
            self._note_header(header)
            is_ahead = header is not before and rank(header) > rank(writer.header)
            if not is_ahead or header.term == writer.own_term:
                continue
            # A change of keepers leaves the head as it is. It adds no entry, so it is not worth a claim.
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
        writer = self._writer
        failures = 0
        while (self._pending or self._unconfirmed or self._is_stale or self._has_news) and not self.is_lost:
            # Only a majority can confirm provisional lines. Until then each round would just add an empty line.
            is_idle = writer.is_provisional and not self._pending and not self._is_stale and self.lacks_majority()
            if is_idle:
                await self._pause(MINORITY_AGAIN_MAX_S)
                continue
            has_regained_majority = writer.is_provisional and not self.lacks_majority()
            try:
                if writer.own_term is None or self._is_stale or has_regained_majority:
                    await self._claim()
                if not self.is_lost:
                    await self._send()
                failures = 0
            except NotWritten, KeepersUnreachable:
                # It is unknown which lines were stored. The next claim finds that out.
                writer.own_term = None
                failures += 1
                await self._pause(self._retry_pause_s(failures))

    def _retry_pause_s(self, failures: int) -> float:
        lacks_majority = self.lacks_majority()
        # A writer that does not watch the record learns of new keepers only by trying again.
        max_s = MINORITY_AGAIN_MAX_S if lacks_majority and self._watching else AGAIN_MAX_S
        pause_s = pause_after(failures, AGAIN_S, max_s, self._rng, AGAIN_JITTER)
        if lacks_majority and not self.is_exclusive:
            # No event marks the moment from which a minority may continue, so the pause must end by then.
            left_s = self._members.minority_wait_s(self.config)
            if left_s > 0:
                return min(pause_s, left_s)
        return pause_s

    async def _pause(self, seconds: float) -> None:
        # ``flush`` ends only a long pause. If it ended the short ones too, a busy writer would never back off.
        self._woken = asyncio.get_running_loop().create_future() if seconds > AGAIN_MAX_S else None
        with Upkeep():
            await self._members.changed(seconds, self._woken)

    async def _claim(self) -> None:
        """Get a ballot, or else the right to continue as a minority. Then catch up with the record."""
        writer = self._writer
        # The keepers that the writer knows may all have been replaced since its last write.
        if rank(self._seen) > rank(writer.header):
            writer.header = self._seen
        await writer.poll(exact=True)
        header = writer.header
        self._note_header(header)
        if not header.is_sealed:
            # Catching up would show this too, but only after the claim has fenced the new owner.
            if self._is_owner and self._has_later_owner(header):
                self._lose()
                return
            if self._is_owner and writer.is_held and decode_head(header.head).request != "cancel":
                raise NotWritten
            if self.lacks_majority() and not self.is_exclusive:
                writer.fork()
            else:
                await writer.claim()
                if self._listener is not None and writer.header.term == CREATED and writer.is_on_all_keepers:
                    self._listener.on_unanimous()
        await self._catch_up()
        if self.is_lost:
            return
        if writer.header.is_sealed:
            # The writes that are still unconfirmed were found in the record, and all of a sealed record is committed.
            self._confirm(len(writer.header.config.keepers))
            self._lose()
        elif writer.header.config.joining and not writer.is_provisional:
            # The claim has fenced the node that was changing the keepers. Until the change is finished, every write
            # needs a majority of both sets.
            await writer.change_keepers(())
        self._is_stale = False

    def _has_later_owner(self, header: Header) -> bool:
        # A start in a minority may still be replaced, so it is no reason to give up before the claim.
        if not header.head or header.term.is_provisional:
            return False
        own_epoch, _ = self.status.epoch
        return decode_head(header.head).epoch > own_epoch

    async def _catch_up(self) -> None:
        """Read what follows the last committed line. Apply what others wrote, and queue again what is missing."""
        writer = self._writer
        entries: list[EntryLine] = []
        writer.move_to(self._base.seq, self._base.term)
        while writer.is_behind:
            page = await writer.page()
            if page is None:
                # The journal was opened on lines that have been replaced, and all that it wrote builds on them.
                self._lose()
                return
            entries += page
        present = {LineId(entry.seq, entry.term): entry.body for entry in entries}
        foreign = [decode(body) for line, body in present.items() if line not in self._applied]
        # A write that seemed to fail may have been stored. Repeating it would put its entry into the journal twice.
        missing = [write for write in self._unconfirmed if write.at not in present]

        is_superseded = self._is_owner and any(isinstance(entry, Started | Ended) for entry in foreign)
        # Repeating the start of a minority would take the task from the owner that the majority has kept.
        if is_superseded or any(map(_is_provisional_start, missing)):
            self._lose()
            return
        if self._applied.issubset(present):
            for entry in foreign:
                apply_entry(self.status, entry)
        else:
            # The status has entries that the record lacks, and an entry cannot be taken back.
            await self._read_all()
        # The caller of ``finish`` has decided without these entries, one of which may be a retry.
        if foreign and not self._is_due():
            self._lose()
            return

        self._applied = set(present)
        self._head = writer.header.head
        if foreign:
            self._has_news = True
        self._unconfirmed = [write for write in self._unconfirmed if write.at in present]
        # A replay depends on the order of the entries, so the missing ones go before those that were never sent.
        self._pending = missing + self._pending
        was_answered = any(isinstance(entry, Answered) for entry in foreign)
        if was_answered and any(map(_was_given_up, missing)):
            self._drop_branch()

    def _drop_branch(self) -> None:
        """Discard the pending writes of a function that gave up on a question while a majority accepted an answer."""
        kept = []
        for write in self._pending:
            # A ``once`` has had its effect on whichever branch. Without its outcome it would remain uncertain.
            if _ends_once(write, self.status):
                kept.append(write)
            else:
                self.backlog -= write.size
        self._pending = kept
        if self._listener is not None:
            self._listener.on_conflict()

    async def _send(self) -> None:
        writer = self._writer
        term = writer.own_term
        assert term is not None
        writes = self._pending
        self._pending = []
        bodies: Bodies = []
        for write in writes:
            if write.entry is not None:
                apply_entry(self.status, add_lines(bodies, write, writer.seq, term))
                line = LineId(writer.seq + len(bodies), term)
                write.at = line
                self._applied.add(line)
        if not bodies:
            # Lines of earlier terms are committed only by a line of this one (Raft, section 5.4.2).
            bodies.append((Kind.EMPTY, b""))
        # All of this is noted before the append, which may store the lines and still fail.
        self._unconfirmed += writes
        former_head = self._head
        self._head = encode(self.status.head())
        self.has_sent = True
        with_grace = any(write.with_grace for write in writes)
        # The third copy of a ``once`` or a command is not delayed: it may be all that is left after two disks are lost.
        quorum_first = self._is_owner and not any(_is_of_once(write, self.status) for write in writes)
        copies = await writer.append(bodies, self._head, with_grace=with_grace, quorum_first=quorum_first)

        if writer.is_provisional:
            # These lines may be replaced, so the writes stay unconfirmed, and no caller may act on a decision yet.
            for write in self._unconfirmed:
                if not write.is_decision:
                    write.finish(copies)
        else:
            # Commit at once after a task's end, which callers await, or a command, which the owner awaits.
            # Most other entries need no commit.
            if self.status.is_over or not self._is_owner or self._concerns_parent(former_head):
                writer.commit(self.status.sealed_keep_ms)
            self._confirm(copies)
        # A command that was read may have been on one keeper only. So it is reported after a line has followed it.
        if self._has_news:
            self._has_news = False
            if self._listener is not None:
                self._listener.update()

    def _concerns_parent(self, former_head: bytes) -> bool:
        """Whether the last writes may change a question or a hold. The parent shows those, and wakes at a commit."""
        status = self.status
        if status.parent is None:
            return False
        if former_head:
            former = decode_head(former_head)
            if (former.is_held, former.held_child) != (bool(status.call_records.hold), status.child_records.first_held):
                return True
        if not (status.question_records.own or status.question_records.of_children):
            return False
        kinds = (Asked, TimedOut, Cancelled, ChildAsked, ChildAnswered, ChildEnded)
        return any(isinstance(write.entry, kinds) for write in self._unconfirmed)

    def _confirm(self, copies: int) -> None:
        """Finish all writes that were sent, now that a majority has them."""
        for write in self._unconfirmed:
            self.backlog -= write.size
            write.finish(copies)
        self._unconfirmed.clear()
        self._applied.clear()
        self._base = LineId(self._writer.seq, self._writer.term)

    async def replace_dead_keepers(self) -> None:
        header = self._writer.header
        target = self._members.target(header.id, header.config.keepers, is_urgent=True)
        has_new_keeper = not set(target).issubset(header.config.keepers)
        if header.config.joining or not has_new_keeper or self.lacks_majority():
            return
        # This writer skips lines without reading them, which the journal's own must never do.
        writer = self._records.writer(header)
        # A failure must not hold up the task: the repair of records replaces the keepers later.
        with suppress(NotWritten, KeepersUnreachable, UnknownRecord, TimeoutError):
            async with asyncio.timeout(REPLACE_S):
                await writer.poll(exact=True)
                # ``target`` was chosen for these keepers, and another node may have changed them since.
                if writer.header.config == header.config:
                    await writer.replace_keepers(target)


def _is_provisional_start(write: Write) -> bool:
    if not isinstance(write.entry, Started) or write.at is None:
        return False
    _, term = write.at
    return term.is_provisional


def _was_given_up(write: Write) -> bool:
    """Whether this is a timeout or a cancellation that the function has seen."""
    if isinstance(write.entry, TimedOut):
        return write.done is not None and write.done.done()
    return isinstance(write.entry, Cancelled)


def _is_of_once(write: Write, status: Status) -> bool:
    return isinstance(write.entry, OnceStarted) or _ends_once(write, status)


def _ends_once(write: Write, status: Status) -> bool:
    return isinstance(write.entry, StepCompleted | StepFailed) and write.entry.name in status.onces.begun
