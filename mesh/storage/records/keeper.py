"""One node's copies of records: answers questions about them, by the rules in ``log``.

A copy is *unverified* until this node has compared it with the other keepers (``repair``): after a start, since the
disk may be a restored backup that has forgotten its votes, and after it was fetched. An unverified copy does not vote.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from msgspec.structs import replace

from mesh.base.errors import StorageFault
from mesh.core.extension import Context
from mesh.state.store import Store
from mesh.storage.records.log import extended, refusal, truncated
from mesh.storage.records.members import UNKNOWN_S, Members
from mesh.storage.records.store import RecordStore
from mesh.storage.records.watches import Watches
from mesh.storage.records.wire import (
    CREATED,
    LINE_OVERHEAD_BYTES,
    NOTES_BYTES_MAX,
    PAGE_BYTES_MAX,
    Answer,
    Append,
    Changed,
    Claim,
    Code,
    Commit,
    Create,
    Fetch,
    Find,
    Header,
    Kind,
    Lacks,
    Line,
    Note,
    Offer,
    Question,
    Read,
    Row,
    Stays,
    Term,
    Time,
    Watch,
    Withdraw,
)
from mesh.transport.identity import NodeId

FOUND_MAX = 4  # headers in the answer to a ``Find``
SKIPPED_PART_BYTES = 4 << 10  # what a part counts that is left out: it is still read from disk, so a page has few
DISKLESS_BYTES_MAX = 64 << 20  # the limit on a node that keeps its records in memory
EVICTS_FROM = 0.5  # of its limit: a keeper that holds more may have evicted sealed records
UNSYNCED = (Commit, Changed, Time, Stays)  # questions whose answers do not wait for the disk
DONE, REFUSED, LATER = Answer(Code.DONE), Answer(Code.REFUSED), Answer(Code.LATER)

log = logging.getLogger("gossamer.records")


def bytes_max_of(context: Context) -> int:
    """How much the sealed records of this node may take."""
    limit = context.config.state.finished_tasks_bytes_max
    return limit if context.peers[context.id].has_disk else min(limit, DISKLESS_BYTES_MAX)


class Keeper:
    """Answers questions in the order in which they come, and only when what they changed is on disk."""

    def __init__(
        self, context: Context, store: Store, members: Members, watches: Watches, has_old: Callable[[], bool]
    ) -> None:
        self._context, self._members, self._watches, self._has_old = context, members, watches, has_old
        self.store = RecordStore(store, self._on_written, self._on_fault)
        self.on_change: Callable[[str], object] = lambda key: None  # a copy changed on disk, or was removed
        self.on_verified: Callable[[str], object] = lambda key: None  # or it was compared, and may still be unverified
        self.on_behind: Callable[[str, Sequence[bytes], bool], object] = lambda key, members, is_new: None
        self.on_wanted: Callable[[str], object] = lambda key: None  # this node will become a keeper of its copy
        self.on_twin: Callable[[str], object] = lambda id: None  # it has fetched a second record under one id
        self.unverified: set[str] = set()
        self.doubted: set[str] = set()  # see ``log.is_doubted``
        self.damaged: dict[str, int] = {}  # a line of each of these cannot be read
        self.fresh: set[str] = set()  # records whose first ballot this node may still grant
        self.fault: StorageFault | None = None  # why the last commit failed, until one succeeds
        self.is_leaving = False  # it has handed over what it could, and takes no more
        self._turn = asyncio.Lock()
        self.loaded = asyncio.Event()

    async def load(self) -> None:
        """Read the open records, and begin to answer."""
        await self.store.load()
        self.unverified.update(self.store.open)
        self.loaded.set()
        for key in [*self.store.open]:
            self.on_verified(key)

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Change copies in this block, and leave it when that is on disk. Raises ``StorageFault``."""
        async with self._turn:
            if self.fault is not None:
                raise self.fault
            yield
        await self.store.buffer.written()

    def may_continue(self, key: str) -> bool:
        """Whether a task may go on from this copy, with a majority or after the wait of a minority."""
        is_new = key in self.unverified and self._context.clock() - self._context.began < UNKNOWN_S
        return not is_new and key not in self.doubted

    async def ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        """Their answers. Raises ``StorageFault`` if writing failed: it is then unknown what was stored."""
        await self.loaded.wait()
        answers, budget = [], PAGE_BYTES_MAX
        async with self._turn:
            for each in questions:
                if isinstance(each, Read):
                    answer = LATER if budget <= 0 and each.after >= 0 else await self.read(each, asker)
                    budget -= sum([len(line.body) + LINE_OVERHEAD_BYTES for line in answer.lines])
                else:
                    answer = await self._answer(each, asker)
                answers.append(answer)
        if all(isinstance(each, UNSYNCED) for each in questions):
            self.store.buffer.flush()  # what is committed stays so, whether this disk learns it or not
        else:
            await self.store.buffer.written()
        return answers

    async def _answer(self, question: Question, asker: NodeId) -> Answer:
        match question:
            case Changed():
                self._watches.wake(question.key, row=question.row)
                return DONE
            case Time():
                return Answer(Code.DONE, ms=self._context.now_ms())
            case Stays():
                return REFUSED if self._members.is_stopping(self._members.me) else DONE
            case Lacks() if question.is_refill and not self.store.index.is_counted:
                return LATER
            case Lacks():
                if self._members.is_stopping(self._members.me):
                    return REFUSED
                return Answer(Code.DONE, lacking=await self._lacking(question))
            case Find():
                return await self._find(question.id)
            case _ if self.fault is not None:
                return REFUSED
            case Create():
                return await self._create(question)
            case Offer():
                return await self._take(question, asker)
        assert not isinstance(question, Read)
        row = await self.store.row(question.key)
        if isinstance(question, Fetch):
            if self.is_leaving or (question.is_new and self._members.is_stopping(self._members.me)):
                return REFUSED
            is_verified = row is not None and question.key not in self.unverified
            if is_verified and question.is_new:
                self.on_wanted(question.key)
            else:
                self.on_behind(question.key, question.members, question.is_new)
            return Answer(Code.DONE if is_verified else Code.UNVERIFIED)
        if row is None:
            return Answer(Code.GONE if self.store.was_removed(question.key) else Code.MISSING)
        match question:
            case Append():
                return await self._append(row, question)
            case Commit():
                return await self._commit(row, question)
            case Claim():
                return self._promise(row, question.ballot)
            case Note():
                return self._note(row, question)
            case Withdraw():
                self.store.remove(row)
                return DONE

    # -- reading -----------------------------------------------------------------------------------------------------

    async def read(self, question: Read, asker: NodeId | None = None) -> Answer:
        """The answer to a ``Read``, from memory: a reader on this node need not wait for its turn."""
        await self.loaded.wait()
        key, after = question.key, question.after
        row = await self.store.row(key)
        if row is None and key in self.store.unreadable:
            return Answer(Code.DAMAGED)
        if row is None:
            if self.store.was_removed(key):
                return Answer(Code.GONE)
            twins = await self.store.find(key.partition("/")[0])  # also one that has ended: its copy must not run too
            return Answer(Code.OTHER if any(each.key != key for each in twins) else Code.MISSING)
        header = row.header
        if question.watch and asker is not None and not header.is_sealed:
            self._watches.add_remote(key, bytes(asker), question.watch)
        code = Code.UNVERIFIED if key in self.unverified else Code.DONE
        keep_ms = header.until_ms and max(1, header.until_ms - self._context.now_ms())
        if not 0 <= after <= header.seq:
            return Answer(code, header, ms=keep_ms)
        term, lines, size = None, list[Line](), 0
        try:
            term = await self._term(row, after)
            for seq in range(after + 1, min(question.last or header.seq, header.seq) + 1):
                line = await self._line(row, seq)
                if line.kind is Kind.PART and not question.with_parts:
                    line = Line(line.term, Kind.PART)
                    size += SKIPPED_PART_BYTES
                size += len(line.body) + LINE_OVERHEAD_BYTES
                if size > PAGE_BYTES_MAX:
                    break
                lines.append(line)
        except StorageFault:
            if not lines:
                return Answer(Code.DAMAGED, header)
        return Answer(code, header, term, lines, keep_ms)

    async def _find(self, id: str) -> Answer:
        store = self.store
        found = (await store.find(id))[-FOUND_MAX:]
        is_damaged = not found and any(each.startswith(f"{id}/") for each in store.unreadable)
        voters = self._context.voters() if store.heirs else ()
        heirs = tuple(each for each in store.heirs if each in voters) if store.heirs or store.was_used else None
        return Answer(Code.DAMAGED if is_damaged else Code.DONE, found=found, has_old=self._has_old(), heirs=heirs)

    async def _line(self, row: Row, seq: int) -> Line:
        try:
            return await self.store.line(row, seq)
        except StorageFault as fault:
            if self.damaged.get(row.header.key) != seq:
                log.warning("%s; it is fetched from another keeper", fault)
            self.damaged[row.header.key] = seq
            self.on_behind(row.header.key, (), False)
            raise

    async def _term(self, row: Row, seq: int) -> Term:
        if seq == row.header.seq:
            return row.header.term
        return (await self._line(row, seq)).term if seq else CREATED

    # -- writing -----------------------------------------------------------------------------------------------------

    async def _create(self, new: Create) -> Answer:
        if await self.store.row(new.key) is not None:
            return DONE
        if self.is_leaving:
            return REFUSED
        if new.is_repeat and self.store.was_removed(new.key):
            return Answer(Code.GONE)
        header = Header(new.key, new.config)
        if new.is_unique:
            if await self.store.find(header.id):
                return Answer(Code.OTHER)
        elif new.config.keepers[0] == self._members.me:
            self.fresh.add(new.key)
        self.store.put(None, extended(header, new.lines, new.head), new.lines)
        return DONE

    def _promise(self, row: Row, ballot: int) -> Answer:
        header = row.header
        if header.is_sealed or ballot <= header.promised:
            return Answer(Code.FENCED, header)
        if header.key in self.unverified:
            return Answer(Code.UNVERIFIED, header)
        return Answer(Code.DONE, self.store.put(row, replace(header, promised=ballot)).header)

    async def _append(self, row: Row, new: Append) -> Answer:
        key = new.key
        code = refusal(row.header, new, is_verified=key not in self.unverified)
        if code is None and new.lines[0].term[2] and not self.may_continue(key):
            code = Code.UNVERIFIED
        if code is None and await self.extend(row, new.after, new.after_term, new.lines, new.head) is None:
            self.on_behind(key, (), False)
            code = Code.BEHIND
        return DONE if code is None else Answer(code)

    async def extend(self, row: Row, after: int, after_term: Term, lines: Sequence[Line], head: bytes) -> Row | None:
        """Put ``lines`` behind the line ``after``; None unless that has ``after_term`` here. Call it in a turn.

        Equal terms at one number mean equal logs up to there. Lines that are already there stay, with all behind them,
        so a late repeat removes nothing. The first line that differs replaces the rest of the log.
        """
        try:
            if after > row.header.seq or await self._term(row, after) != after_term:
                return None
            while lines and after < row.header.seq and await self._term(row, after + 1) == lines[0].term:
                after, after_term, lines = after + 1, lines[0].term, lines[1:]
        except StorageFault:
            return None
        if not lines:
            return row
        if after < row.header.seq:
            row = self.store.put(row, truncated(row.header, after, after_term))
            await self.store.buffer.written()  # else a crash could leave the old header with some of the new lines
        return self.store.put(row, extended(row.header, lines, head), lines)

    async def _commit(self, row: Row, new: Commit) -> Answer:
        header = row.header
        if header.is_sealed:
            return DONE
        try:
            has_line = new.seq <= header.seq and await self._term(row, new.seq) == new.term
        except StorageFault:
            has_line = False
        if not has_line:
            self.on_behind(new.key, (), False)
            return Answer(Code.BEHIND)
        self.commit(row, new.seq, new.keep_ms)
        return DONE

    def commit(self, row: Row, seq: int, keep_ms: int) -> None:
        """The lines up to ``seq`` are final; with ``keep_ms`` no others will count. Call it in a turn."""
        header = row.header
        if keep_ms or seq > header.committed:
            until_ms = keep_ms and self._context.now_ms() + keep_ms
            row = self.store.put(row, replace(header, committed=max(seq, header.committed), until_ms=until_ms))
            self._watches.fire(header.key, Watch.COMMIT, row if keep_ms and row.lines else None)

    def _note(self, row: Row, note: Note) -> Answer:
        notes = row.header.notes
        if note.name not in notes:
            notes = {**notes, note.name: note.body}
            if sum(len(name) + len(body) for name, body in notes.items()) > NOTES_BYTES_MAX:
                return Answer(Code.REFUSED, row.header)
            row = self.store.put(row, replace(row.header, notes=notes))
        return Answer(Code.DONE, row.header)

    async def _lacking(self, question: Lacks) -> list[int]:
        index, names = self.store.index, question.names
        if question.is_refill and index.size > EVICTS_FROM * bytes_max_of(self._context) and (oldest := index.oldest()):
            names = [each for each in names if each <= oldest[0][0]]  # it would evict the others again
        return await index.lacking(names) if names else []

    async def _take(self, offer: Offer, asker: NodeId) -> Answer:
        """Keep a sealed record that another member hands over."""
        theirs = offer.row.header
        row = await self.store.row(theirs.key)
        if row is not None and row.header.is_sealed:
            if row.header.config.keepers != theirs.config.keepers:
                self.store.put(row, replace(row.header, config=theirs.config))
            return DONE
        if self._members.is_stopping(self._members.me):
            return REFUSED
        if row is None and offer.row.lines:
            self.store.put(None, replace(theirs, until_ms=self._context.now_ms() + offer.keep_ms), offer.row.lines)
            return DONE
        self.on_behind(theirs.key, (bytes(asker),), True)
        return Answer(Code.BEHIND)

    # -- the disk ----------------------------------------------------------------------------------------------------

    def _on_written(self, keys: list[str]) -> None:
        for key in keys:
            row = self.store.open.get(key)
            if row is None:
                self.unverified.discard(key)
                self.doubted.discard(key)
            if row is None or row.header.promised:
                self.fresh.discard(key)
            if key in self._watches:  # without all keepers an end may never be committed
                is_whole = row is not None and self._members.are_able(row.header.config.keepers)
                self._watches.fire(key, Watch.CHANGE if is_whole else Watch.COMMIT)
            self.on_change(key)

    def _on_fault(self, fault: StorageFault) -> None:
        self.fault = fault
        self.fresh.clear()
        self._context.announce("full")

    async def try_disk(self) -> None:
        """After a fault: take writes again if the disk does. Raises ``StorageFault``."""
        await self.store.probe()
        self.fault = None
        self._context.announce("")
