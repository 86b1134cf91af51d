"""The replica side of task records: serves reads and writes of this node's copies, by the rules in ``log``.

A copy is unverified until this node has compared it with the other keepers (``reconciler``), and does not vote.
All open copies are unverified after a start, since the disk may be a restored backup that has forgotten its votes. So
is a copy that was fetched anew, or that got other keepers by a fetch.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.core.extension import JOIN_S, Context
from gossamer.mesh.extensions.records.bulk_answers import BulkAnswers
from gossamer.mesh.extensions.records.bystander import still_awaited
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.departure import Departure
from gossamer.mesh.extensions.records.index import FIRST
from gossamer.mesh.extensions.records.log import extended, refusal, truncated
from gossamer.mesh.extensions.records.restored import RestoredRows
from gossamer.mesh.extensions.records.store import RecordStore
from gossamer.mesh.extensions.records.survivor import Survivor
from gossamer.mesh.extensions.records.unique import shows_unused
from gossamer.mesh.extensions.records.watches import Watches
from gossamer.mesh.extensions.records.wire import (
    CREATED,
    FIND_NOTHING,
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
    KeeperRequest,
    Kind,
    Lacks,
    Line,
    Many,
    Note,
    Offer,
    Read,
    Resume,
    Row,
    Stays,
    Survey,
    Term,
    Time,
    Watch,
    Withdraw,
    id_of,
)
from gossamer.mesh.extensions.storage.clock_steps import KeeperClock
from gossamer.mesh.state.store import Store
from gossamer.transport.identity import NodeId

BULK_MIN = 32  # open records from which a keeper maintains them in batches
FOUND_MAX = 4  # headers in the answer to a ``Find``
SKIPPED_PART_BYTES = 4 << 10  # a part that is left out is still read from disk, so it counts this much in a page
DISKLESS_BYTES_MAX = 64 << 20  # the limit on a node that keeps its records in memory
EVICTS_FROM = 0.5  # fraction of its limit: a keeper that holds more may have evicted sealed records
UNSYNCED = (Commit, Changed, Time, Stays)  # requests whose answers do not wait for the disk

DONE = Answer(Code.DONE)
REFUSED = Answer(Code.REFUSED)
LATER = Answer(Code.LATER)

log = logging.getLogger("gossamer.records")


def bytes_max_of(context: Context) -> int:
    """Return how many bytes the sealed records of this node may take."""
    limit = context.config.state.finished_tasks_bytes_max
    return limit if context.peers[context.id].has_disk else min(limit, DISKLESS_BYTES_MAX)


class CopyRepair(Protocol):
    """What a keeper asks of ``repair.Repair``."""

    def compare(self, key: str, members: Sequence[bytes] = (), is_new: bool = False) -> None: ...
    def check(self, key: str) -> None: ...
    def keep_as_learner(self, key: str) -> None: ...


class Keeper:
    """The acceptor of Paxos. It answers requests in the order in which they come.

    ``on_change`` is called with the keys of the copies that one write has changed or removed. ``on_status`` is called
    for a copy that was loaded, or may have been verified.
    """

    _repair: CopyRepair  # see ``load``

    def __init__(
        self,
        context: Context,
        store: Store,
        client: Client,
        watches: Watches,
        *,
        has_old: Callable[[], bool],
        on_change: Callable[[list[str]], object],
        on_status: Callable[[str], object],
    ) -> None:
        members = client.members
        self._context = context
        self._members = members
        self._watches = watches
        self._has_old = has_old
        self._on_change = on_change
        self.on_status = on_status
        self.clock = KeeperClock(context, "mesh.records")
        restored = None
        if context.disk.restore is not None:
            restored = RestoredRows(context.disk.restore.id, sole_keeper=members.me if context.disk.is_copy else None)
        self.store = RecordStore(store, self._on_written, self._on_fault, restored)
        self.departure = Departure(client, self.store)
        self.survivor = Survivor(context, client, self.store)
        self._bulk = BulkAnswers(self.store, self.departure)
        self.unverified: set[str] = set()
        self.maybe_obsolete: set[str] = set()  # see ``log.may_be_obsolete``
        self.damaged: dict[str, int] = {}  # by key, the number of a line that cannot be read
        # The records whose first ballot this node may still grant. A grant is not written to disk, so this set is not
        # either: after a restart the ballot could be granted twice.
        self.grantable: set[str] = set()
        self.fault: StorageFault | None = None  # why the last write to disk failed, until one succeeds
        self.is_newcomer = False  # it began without records, and the others may still wait for successors
        self.has_handed_over = False  # it takes no more records, since they would stay on this node
        # Reading a line may wait for the disk. No other change may come between a check and the write that it allows.
        self._lock = asyncio.Lock()
        self.loaded = asyncio.Event()

    async def load(self, repair: CopyRepair) -> None:
        """Read the open records, and begin to answer. ``repair`` comes only now, since it is made from this keeper."""
        self._repair = repair
        await self.store.load()
        self.unverified.update(self.store.open)
        with suppress(StorageFault):
            # ``was_used`` misses the sealed records until they are counted.
            has_sealed = bool(self.store.index.page(FIRST).entries)
            has_history = has_sealed or self.store.was_used or self.store.successors
            self.is_newcomer = self._members.has_disk(self._members.me) and not has_history
        self.loaded.set()
        for key in list(self.store.open):
            self.on_status(key)

    @asynccontextmanager
    async def changing(self) -> AsyncIterator[None]:
        """Hold the lock for a block that changes copies, then wait until they are on disk. Raises ``StorageFault``."""
        async with self._lock:
            if self.fault is not None:
                raise self.fault
            yield
        await self.store.buffer.written()

    @property
    def has_many(self) -> bool:
        """Whether it would be costly to ask the other keepers about each open record."""
        return len(self.store.open) >= BULK_MIN

    def is_sound(self, key: str) -> bool:
        """Whether this node has a complete open copy with which nothing is known to be wrong."""
        row = self.store.open.get(key)
        if row is None or row.header.is_restored:
            return False
        return bool(row.header.head) and key not in self.maybe_obsolete and key not in self.damaged

    def may_continue(self, key: str) -> bool:
        """Whether a task may continue from this copy, with a majority or after the wait of a minority."""
        # The task may have ended while this node was down. The wait has a limit, since a minority cannot verify a copy.
        # It does not ask ``Joining``, since the copies of a private namespace may be opened long after the start.
        awaits_verification = key in self.unverified and self._context.clock() - self._context.began < JOIN_S
        return not awaits_verification and key not in self.maybe_obsolete

    async def ask(self, requests: list[KeeperRequest], asker: NodeId) -> list[Answer]:
        """Answer ``requests``. Raises ``StorageFault`` if writing failed: it is then unknown what was stored."""
        await self.loaded.wait()
        answers = []
        free_bytes = PAGE_BYTES_MAX
        async with self._lock:
            for request in requests:
                if not isinstance(request, Read):
                    answer = await self._answer(request, asker)
                elif free_bytes <= 0 and request.after >= 0:
                    answer = LATER
                else:
                    answer = await self.read(request, asker)
                    for line in answer.lines:
                        free_bytes -= len(line.body) + LINE_OVERHEAD_BYTES
                answers.append(answer)
        if all(isinstance(request, UNSYNCED) for request in requests):
            # What is committed stays so, whether this disk learns it or not.
            self.store.buffer.flush()
        else:
            # The asker counts on a promise or an accepted line, so it must survive a crash. The lock is free by now,
            # so that the requests of many askers share one write.
            await self.store.buffer.written()
        return answers

    async def _answer(self, request: KeeperRequest, asker: NodeId) -> Answer:
        # These are most of all requests, so they skip the cases below.
        if isinstance(request, (Append, Commit)) and self.fault is None:
            return await self._answer_for_copy(request)
        match request:
            case Changed():
                self._watches.wake(request.key, row=request.row)
                return DONE
            case Time():
                return Answer(Code.DONE, ms=self._context.now_ms())
            case Stays():
                return REFUSED if self._is_stopping() else DONE
            case Lacks():
                return await self._on_lacks(request)
            case Find(FIND_NOTHING.id):
                return self.survivor.describe(await self._on_find(request.id), bytes(asker))
            case Find():
                return await self._on_find(request.id)
            case Survey():
                return await self._bulk.survey(request.marks)
            case _ if self.fault is not None:
                # All of the remaining requests lead to a write.
                return REFUSED
            case Create():
                return await self._on_create(request)
            case Many():
                return await self._bulk.apply(request, partial(self._answer, asker=asker), self._repair.check)
            case Offer():
                return await self._on_offer(request, asker)
        assert not isinstance(request, Read)
        return await self._answer_for_copy(request)

    async def _answer_for_copy(self, request: Append | Commit | Claim | Note | Withdraw | Fetch | Resume) -> Answer:
        row = self.store.open.get(request.key) or await self.store.row(request.key)
        if isinstance(request, Fetch):
            return self._on_fetch(row, request)
        if row is None:
            return Answer(Code.GONE if self.store.was_removed(request.key) else Code.MISSING)
        match request:
            case Append():
                return await self._on_append(row, request)
            case Commit():
                return await self._on_commit(row, request)
            case Claim():
                return self._on_claim(row, request.ballot)
            case Note():
                return self._on_note(row, request)
            case Resume():
                if row.header.is_restored:
                    self.store.put(row, replace(row.header, is_restored=False))
                    self._repair.compare(request.key)
                return DONE
            case Withdraw(unless_claimed=True) if row.header.promised:
                return Answer(Code.FENCED)
            case Withdraw():
                self.store.remove(row)
                return DONE

    def _is_stopping(self) -> bool:
        return self._members.is_stopping(self._members.me)

    # -- reading -----------------------------------------------------------------------------------------------------

    async def read(self, request: Read, asker: NodeId | None = None) -> Answer:
        """Answer a ``Read``. A reader on this node calls it directly, and waits neither for the lock nor for writes."""
        await self.loaded.wait()
        key = request.key
        row = await self.store.row(key)
        if row is None:
            return Answer(await self._why_absent(key))
        header = row.header
        if request.watch and asker is not None and not header.is_sealed:
            self._watches.add_remote(key, bytes(asker), request.watch)
        code = Code.UNVERIFIED if key in self.unverified else Code.DONE
        keep_ms = self.keep_ms(header) if header.is_sealed else 0
        if not 0 <= request.after <= header.seq:
            return Answer(code, header, ms=keep_ms)
        last = min(request.last or header.seq, header.seq)
        term = None
        lines: list[Line] = []
        page_bytes = 0
        try:
            term = await self._term(row, request.after)
            for seq in range(request.after + 1, last + 1):
                line = await self._line(row, seq)
                if line.kind is Kind.PART and not request.with_parts:
                    line = Line(line.term, Kind.PART)
                    page_bytes += SKIPPED_PART_BYTES
                page_bytes += len(line.body) + LINE_OVERHEAD_BYTES
                if page_bytes > PAGE_BYTES_MAX:
                    break
                lines.append(line)
        except StorageFault:
            # The lines before a damaged one are still sent, since they may be the damaged ones on other keepers.
            if not lines:
                return Answer(Code.DAMAGED, header)
        return Answer(code, header, term, tuple(lines), keep_ms)

    def keep_ms(self, sealed: Header) -> int:
        """Return for how long this node still keeps a sealed record. Nodes exchange durations, since clocks differ."""
        # The receiver would take 0 for an open record.
        return max(1, sealed.until_ms + self.clock.skipped_ms(sealed.kept_since_ms) - self.clock.now_ms())

    def seal(self, header: Header, keep_ms: int) -> Header:
        """Return the header of a sealed copy that is kept for ``keep_ms`` from now."""
        now_ms = self.clock.now_ms()
        return replace(header, until_ms=now_ms + keep_ms, kept_since_ms=now_ms)

    async def _why_absent(self, key: str) -> Code:
        # This comes first: ``was_removed`` has false positives, and ``GONE`` can make other keepers drop sound copies.
        if key in self.store.unreadable:
            return Code.DAMAGED
        if self.store.was_removed(key):
            return Code.GONE
        # Sealed records count too. Otherwise the loser of a race for the id would run once the winner has ended.
        same_id = await self.store.find(id_of(key))
        return Code.OTHER if any(header.key != key for header in same_id) else Code.MISSING

    async def _on_find(self, id: str) -> Answer:
        found = await self.store.find(id)
        # If a damaged record passed for none, its task could be submitted again.
        is_damaged = not found and any(key.startswith(f"{id}/") for key in self.store.unreadable)
        code = Code.DAMAGED if is_damaged else Code.DONE
        return Answer(code, found=tuple(found[-FOUND_MAX:]), has_old=self._has_old(), successors=self.successors())

    def successors(self) -> tuple[bytes, ...] | None:
        """Return the members that may have the only copies of what this node handed over when it stopped."""
        if self.store.successors:
            counted = tuple(still_awaited(self._context, self.store.successors))
            # A newcomer may not have heard of them yet.
            return None if self.is_newcomer and not counted else counted
        # An empty tuple vouches that nothing is missing. A node that never kept a record cannot know that.
        return () if self.store.was_used and not self.is_newcomer else None

    async def _line(self, row: Row, seq: int) -> Line:
        """Return one line. If it is damaged, begin its repair and raise ``StorageFault``."""
        try:
            return await self.store.line(row, seq)
        except StorageFault as fault:
            key = row.header.key
            if self.damaged.get(key) != seq:
                log.warning("%s; fetching an intact copy from another keeper", fault)
            self.damaged[key] = seq
            self._repair.compare(key)
            raise

    async def _term(self, row: Row, seq: int) -> Term:
        if seq == row.header.seq:
            return row.header.term
        if seq == 0:
            return CREATED
        line = await self._line(row, seq)
        return line.term

    # -- writing -----------------------------------------------------------------------------------------------------

    async def _on_create(self, new: Create) -> Answer:
        # A request can arrive twice. It must not reset the copy, or make the first ballot available again.
        if await self.store.row(new.key) is not None:
            return DONE
        if self.has_handed_over:
            return REFUSED
        # A late repeat would run a task again that has ended and was forgotten. A first attempt is not checked, since
        # ``was_removed`` has false positives.
        if new.is_repeat and self.store.was_removed(new.key):
            return Answer(Code.GONE)
        header = Header(new.key, new.config)
        if new.is_unique:
            # A keeper votes for one record under an id, so that only one can get a majority of these keepers.
            search = await self._on_find(header.id)
            if search.found:
                return Answer(Code.OTHER)
            if new.is_search and not shows_unused(search):
                return REFUSED
        # The writer of a record that may still lose its id gets no first ballot, and has to claim.
        may_lose = new.is_unique and not new.is_seconded
        # Since the first attempt, the other of two keepers may have continued alone. This one must not do so too.
        may_be_outdated = new.is_repeat and len(new.config.keepers) == 2
        if may_be_outdated:
            self.unverified.add(new.key)
        elif not may_lose and new.config.keepers[0] == self._members.me:
            self.grantable.add(new.key)
        self.store.put(None, extended(header, new.lines, new.head), new.lines)
        if may_be_outdated:
            self._repair.compare(new.key)
        return DONE

    def _on_claim(self, row: Row, ballot: int) -> Answer:
        header = row.header
        # An equal ballot is refused too. Two writers can pick the same one, and only one may get a majority for it.
        if header.is_sealed or ballot <= header.promised:
            return Answer(Code.FENCED, header)
        # The writer relies on this copy to have every line that this keeper has accepted. A backup may lack some.
        if header.key in self.unverified:
            return Answer(Code.UNVERIFIED, header)
        row = self.store.put(row, replace(header, promised=ballot))
        return Answer(Code.DONE, row.header)

    async def _on_append(self, row: Row, new: Append) -> Answer:
        code = refusal(row.header, new, is_verified=new.key not in self.unverified)
        if code is not None:
            return Answer(code)
        # One keeper is enough for a provisional writer, so no other would stop it from continuing an outdated copy.
        if new.lines[0].term.is_provisional and (row.header.is_restored or not self.may_continue(new.key)):
            return Answer(Code.UNVERIFIED)
        if await self.extend(row, new.after, new.after_term, new.lines, new.head) is None:
            # Unlike a leader in Raft, a writer holds no log to send earlier lines from.
            self._repair.compare(new.key)
            return Answer(Code.BEHIND)
        return DONE

    async def extend(self, row: Row, after: int, after_term: Term, lines: Sequence[Line], head: bytes) -> Row | None:
        """Put ``lines`` after the line ``after``. The first one that differs replaces the rest of the log.

        Return the new copy, or None unless the line ``after`` has ``after_term`` here. Call it within ``changing``.
        """
        try:
            # Equal terms at one number mean equal logs up to there (Raft, section 5.3). This check keeps that true.
            if after > row.header.seq or await self._term(row, after) != after_term:
                return None
            # Lines that are already here are skipped, or a late repeat would remove accepted lines that follow them.
            while lines and after < row.header.seq and await self._term(row, after + 1) == lines[0].term:
                after += 1
                after_term = lines[0].term
                lines = lines[1:]
        except StorageFault:
            return None
        if not lines:
            return row
        if after < row.header.seq:
            row = self.store.put(row, truncated(row.header, after, after_term))
            # Otherwise a crash could leave the old header with some of the new lines.
            await self.store.buffer.written()
        return self.store.put(row, extended(row.header, lines, head), lines)

    async def _on_commit(self, row: Row, new: Commit) -> Answer:
        header = row.header
        if header.is_sealed:
            return DONE
        # This keeper need not be part of the majority. Its line of that number may be that of another writer.
        try:
            has_line = new.seq <= header.seq and await self._term(row, new.seq) == new.term
        except StorageFault:
            has_line = False
        if not has_line:
            self._repair.compare(new.key)
            return Answer(Code.BEHIND)
        self.commit(row, new.seq, new.keep_ms)
        return DONE

    def commit(self, row: Row, seq: int, keep_ms: int = 0) -> None:
        """Mark the lines up to ``seq`` as final. ``keep_ms`` above 0 seals the record. Call it within ``changing``."""
        header = row.header
        if not keep_ms and seq <= header.committed:
            return
        committed = replace(header, committed=max(seq, header.committed), until_ms=0)
        row = self.store.put(row, self.seal(committed, keep_ms) if keep_ms else committed)
        whole_record = row if keep_ms and row.lines else None
        # Readers need not wait for this disk, since the lines are on those of a majority.
        self._watches.fire(header.key, Watch.COMMIT, whole_record)

    def _on_note(self, row: Row, note: Note) -> Answer:
        notes = row.header.notes
        if note.name not in notes:
            notes = {**notes, note.name: note.body}
            notes_bytes = sum(len(name) + len(body) for name, body in notes.items())
            if notes_bytes > NOTES_BYTES_MAX:
                return Answer(Code.REFUSED, row.header)
            row = self.store.put(row, replace(row.header, notes=notes))
        return Answer(Code.DONE, row.header)

    # -- taking copies from other members ----------------------------------------------------------------------------

    def _on_fetch(self, row: Row | None, fetch: Fetch) -> Answer:
        # A node that is stopping still catches up on its own records, since moving them may need its vote.
        if self.has_handed_over or (fetch.is_new and self._is_stopping()):
            return REFUSED
        is_verified = row is not None and fetch.key not in self.unverified
        if is_verified and fetch.is_new:
            self._repair.keep_as_learner(fetch.key)
        else:
            self._repair.compare(fetch.key, fetch.members, fetch.is_new)
        return Answer(Code.DONE if is_verified else Code.UNVERIFIED)

    async def _on_lacks(self, request: Lacks) -> Answer:
        index = self.store.index
        if request.is_refill and not index.is_counted:
            return LATER
        # The asker would rely on copies that are about to leave.
        if self._is_stopping():
            return REFUSED
        names = request.names
        if request.is_refill and index.size > EVICTS_FROM * bytes_max_of(self._context):
            oldest = index.oldest()
            if oldest:
                # Records that are older than all here would only be evicted again. Older ones have greater names.
                oldest_name, _ = oldest[0]
                names = [name for name in names if name <= oldest_name]
        lacking = await index.lacking(names) if names else []
        return Answer(Code.DONE, lacking=tuple(lacking))

    async def _on_offer(self, offer: Offer, asker: NodeId) -> Answer:
        offered = offer.row.header
        row = await self.store.row(offered.key)
        if row is not None and row.header.is_sealed:
            if row.header.config.keepers != offered.config.keepers:
                self.store.put(row, replace(row.header, config=offered.config))
            return DONE
        if self._is_stopping():
            return REFUSED
        if row is None and offer.row.lines:
            self.store.put(None, self.seal(offered, offer.keep_ms), offer.row.lines)
            return DONE
        # A large record comes without its lines, and an open copy here may have lines that must be replaced.
        self._repair.compare(offered.key, (bytes(asker),), is_new=True)
        return Answer(Code.BEHIND)

    # -- the disk ----------------------------------------------------------------------------------------------------

    def _on_written(self, keys: list[str]) -> None:
        for key in keys:
            row = self.store.open.get(key)
            if row is None:
                self.unverified.discard(key)
                self.maybe_obsolete.discard(key)
            if row is None or row.header.promised:
                self.grantable.discard(key)
            if key in self._watches:
                # Without all keepers an end may never be committed, so readers that wait for a commit are woken too.
                has_all_keepers = row is not None and self._members.are_able(row.header.config.keepers)
                self._watches.fire(key, Watch.CHANGE if has_all_keepers else Watch.COMMIT)
        if keys:
            self._on_change(keys)

    def _on_fault(self, fault: StorageFault) -> None:
        self.fault = fault
        # The failed write may have held the creation of these records, or a promise for them.
        self.grantable.clear()
        self._context.members.announce("full")

    async def try_disk(self) -> None:
        """Accept writes again if the disk works after a fault. Raises ``StorageFault`` if it does not."""
        await self.store.probe()
        self.fault = None
        self._context.members.announce("")
