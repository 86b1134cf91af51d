"""Anti-entropy for blobs: sends this node's copies to the members that should have them, and removes surplus ones.

A record belongs on the first members in its rendezvous order that have it or can store it. Each node that holds a copy
offers it to them, and skips a member without free space. It removes its own copy only if those have confirmed theirs,
and one of them has a better rank. Ranks are the same on all nodes, so no two nodes rely on each other, and the last
copy stays.

Tombstones are placed in the same way. Their number only grows, so each pass takes the next slice of them.
"""

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from copy import copy
from dataclasses import dataclass, field
from enum import Enum, auto

from msgspec.structs import replace

from gossamer.mesh.base.errors import HandlerFailed, MeshError, StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.hand_over import Round, fate, hand_over
from gossamer.mesh.extensions.blobs.batcher import BlobBatcher
from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.blobs.keeper import PAGE_BYTES_MAX, Keeper
from gossamer.mesh.extensions.blobs.log import (
    FIRST,
    is_complete,
    is_deleted,
    is_tombstone,
    joined,
    puts_of,
    rank,
    supersedes,
    tombstone,
    version,
)
from gossamer.mesh.extensions.blobs.placement import Placement
from gossamer.mesh.extensions.blobs.puts import Puts
from gossamer.mesh.extensions.blobs.record_store import RecordStore
from gossamer.mesh.extensions.blobs.redundancy import Redundancy, Wanted
from gossamer.mesh.extensions.blobs.token_rows import LIVE, RELEASED
from gossamer.mesh.extensions.blobs.window import Windows
from gossamer.mesh.extensions.blobs.wire import COPIES, DONE, FULL, Answer, Extend, Header, Offer, Read, encode
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId

OFFERED_AT_ONCE = 500  # versions in one offer: about 100 KiB
PUSHED_AT_ONCE = 32
TOMBSTONES_AT_ONCE = 10_000  # in one sweep, or in one round of a hand-over: 5 MB of memory
FAILURES_MAX = 3  # failures per push: the remote copy may change meanwhile
PAUSE_PER_RECORD_S = 0.0003  # pause between sweeps, per record: about ten times the cost of checking it
RETRY_S = (1.0, 60.0)  # after a sweep that did not reach a member; the pause doubles
SWEEP_EVERY_S = 60.0  # a copy may be lost, and space be freed, without a change of members …
SWEEP_SHARE = 100  # … but the interval is at least this many pauses
STALLED_S = 5.0  # a hand-over ends after this long without progress (guess: others evict copies within 2 s)
HAND_OVER_PAUSE_S = 0.25


class Outcome(Enum):
    """The result of offering a copy to a member."""

    HELD = auto()  # the member has it
    REFUSED = auto()  # it has no free space, or writing to its disk fails
    PENDING = auto()  # another node is sending it, or the copy here has to be repaired first
    SILENT = auto()  # it did not answer


@dataclass(slots=True)
class Walk:
    """The progress of offering one copy to ``members`` in turn, until ``wanted`` of them hold it or soon may."""

    header: Header
    members: list[NodeId]
    wanted: int
    held: int = 0  # copies that other members hold
    is_outranked: bool = False  # one of those members has a better rank
    taken: int = 0  # of the wanted copies: by those members, by this node, and by members whose outcome is open


@dataclass(slots=True)
class Sweep:
    """One pass over the records."""

    is_hand_over: bool = False
    is_settled: bool = True
    silent: set[NodeId] = field(default_factory=set)  # they are not asked again in this pass


class Repair:
    """Repairs the copies of one node."""

    def __init__(
        self,
        context: Context,
        store: RecordStore,
        keeper: Keeper,
        batcher: BlobBatcher,
        sending: Windows,
        placement: Placement,
        redundancy: Redundancy,
        before_move: Callable[[str], Awaitable[None]],
    ) -> None:
        self._context = context
        self._me = context.id
        self._store = store
        self._keeper = keeper
        self._batcher = batcher
        self._sending = sending
        self._placement = placement
        self._redundancy = redundancy
        self._before_move = before_move  # gets the id of a surplus copy
        self._swept: set[tuple[NodeId, int]] = set()  # the members at the last sweep, with their incarnations
        self._due = self._paused_until = 0.0
        self._backoff = Backoff(*RETRY_S, context.rng("backoff"))
        self._progress = 0  # grows with each page that is known to have arrived
        self._left: dict[str, int] = {}  # the sizes of the records that a hand-over still has to move
        self._swept_to = ""  # the id after which the next sweep continues with the tombstones
        self._laps_due = 0  # sweeps follow each other at once until they have reached the last tombstone this often
        self._handed_to: str | None = ""  # the id of the last tombstone that was added to ``_left``; None after all

    # -- one record --------------------------------------------------------------------------------------------------

    async def _push(self, id: str, member: NodeId) -> Outcome:
        """Make the copy of ``member`` at least as good as the one here."""
        mine = copy(await self._store.header(id))
        if mine is None:
            return Outcome.PENDING
        try:
            if mine.rest is None:
                puts = puts_of(mine)
                return await self._push_copy(id, member, [*puts.tokens, *puts.released])
            return await self._push_with_rows(mine, mine.rest.count, member)
        except StorageFault:
            return Outcome.PENDING

    async def _push_with_rows(self, mine: Header, count: int, member: NodeId) -> Outcome:
        """Push a record whose ``count`` tokens are stored as rows. They follow the data, page by page."""
        id = mine.id
        rows = self._store.tokens
        if is_complete(mine):
            outcome = await self._pull_deletes(id, member)
            if outcome is Outcome.HELD:
                # A copy without a live put would count as deleted, so the first ones travel with the data.
                outcome = await self._push_copy(id, member, rows.next_tokens(LIVE, id, ""))
            if outcome is not Outcome.HELD:
                return outcome
        theirs = None
        for kind in (LIVE, RELEASED) if is_complete(mine) else (RELEASED,):
            for tokens in rows.pages(kind, id):
                if (view := await self._keeper.view(id, tokens)) is None:
                    return Outcome.PENDING
                if kind == LIVE:
                    request = Extend(view, view.seq, view.chain, [], self._context.now_ms())
                else:
                    request = self._deletes(view, puts_of(view))
                answer = await self._batcher.ask_needed(member, request)
                if not isinstance(answer, Answer) or answer.code != DONE:
                    return _failure(answer)
                theirs = answer.header
                known = puts_of(theirs)
                if not all(token in known.live or token in known.released for token in tokens):
                    return Outcome.PENDING  # its copy has changed, or it runs a release without tokens
                count -= len(tokens)
                self._progress += 1
        if count > 0:  # some rows are damaged, and this copy must stay until the member has those too
            await self._keeper.recount(id)
            return Outcome.PENDING
        if is_tombstone(mine) and is_complete(theirs):
            await self._keeper.drop(mine)
        return Outcome.HELD

    async def _pull_deletes(self, id: str, member: NodeId) -> Outcome:
        """Record which of the puts here ``member`` knows to be deleted."""
        for tokens in self._store.tokens.pages(LIVE, id):
            answer = await self._batcher.ask_needed(member, Read(id, -1, tokens=tokens))
            if not isinstance(answer, Answer):
                return _failure(answer)
            view = await self._keeper.view(id, tokens)
            if view is None or answer.header is None:
                break
            deletes = puts_of(answer.header)
            if deletes.has_deletes_beyond(puts_of(view)) or is_deleted(view, answer.header):
                await self._keeper.ask([self._deletes(view, deletes)], self._me)
        return Outcome.HELD if is_complete(await self._store.header(id)) else Outcome.PENDING

    def _deletes(self, header: Header, deletes: Puts) -> Extend:
        return Extend(tombstone(header.id, header.copies, deletes), 0, b"", [FIRST], self._context.now_ms())

    async def _push_copy(self, id: str, member: NodeId, tokens: list[str]) -> Outcome:
        """Push the data, with a header that lists ``tokens``. Raises ``StorageFault``."""
        answer = await self._batcher.ask_needed(member, Read(id, -1, tokens=tokens))
        failures = 0
        sent = 0
        while isinstance(answer, Answer) and answer.code != FULL and failures < FAILURES_MAX:
            mine = await self._keeper.view(id, tokens)
            theirs = answer.header
            if mine is None:
                return Outcome.PENDING
            if theirs is not None and _is_obsolete(mine, theirs):
                if mine.rest is not None:
                    return Outcome.PENDING  # the member may lack deletes that are in the rows
                deletes = joined(mine, theirs)
                if deletes.has_deletes_beyond(puts_of(theirs)):  # that member must record them
                    answer = await self._batcher.ask(member, self._deletes(mine, deletes))
                    if not isinstance(answer, Answer) or answer.code != DONE:
                        break
                await self._keeper.drop(mine)
                return Outcome.HELD
            page = await self._page(mine, theirs)
            if page.lines and mine.size > SMALL_BYTES and not self._context.is_linked(member):
                answer = await self._relay_pages(member, page)
            else:
                answer = await self._batcher.ask_needed(member, page)
            is_taken = isinstance(answer, Answer) and answer.code == DONE
            failures += not is_taken or page.after < sent
            sent = page.after + len(page.lines)
            self._progress += is_taken and bool(page.lines)
            if is_taken and isinstance(answer, Answer) and (theirs := answer.header) is not None:
                if is_tombstone(mine) or is_complete(theirs):
                    return Outcome.HELD
                if rank(theirs) >= rank(mine):
                    return Outcome.HELD
        return _failure(answer)

    async def _relay_pages(self, member: NodeId, page: Extend) -> Answer | MeshError:
        """Send ``page`` and those after it, each before the answer to the previous one, so that all hops are busy.

        Returns the first answer that does not ask for more. Raises ``StorageFault``.
        """
        mine = page.header
        in_flight = [self._sending.ask(member, page, _bytes_of(page))]
        try:
            while True:
                after = page.after + len(page.lines)
                stored = await self._store.header(mine.id)
                if page.lines and after < mine.seq and stored is not None and version(stored) == version(mine):
                    page = await self._page_after(mine, after)
                    in_flight.append(self._sending.ask(member, page, _bytes_of(page)))
                answer = await in_flight.pop(0)
                if not in_flight or not isinstance(answer, Answer) or answer.code != DONE or is_complete(answer.header):
                    return answer
                self._progress += 1
        finally:
            for pending in in_flight:
                pending.cancel()

    async def _page(self, mine: Header, theirs: Header | None) -> Extend:
        """Return the page that a member with the copy ``theirs`` needs next. Raises ``StorageFault``."""
        after = 0
        if theirs is not None and is_complete(theirs) and is_complete(mine):
            return renewal(theirs, mine, self._context.now_ms())
        if theirs is not None and 0 < theirs.seq <= mine.seq and await self._chain(mine, theirs.seq) == theirs.chain:
            after = theirs.seq
        return await self._page_after(mine, after)

    async def _page_after(self, mine: Header, after: int) -> Extend:
        now = self._context.now_ms()
        lines = await self._store.lines(mine, after, PAGE_BYTES_MAX - len(encode(mine)), mine.seq)
        return Extend(mine, after, await self._chain(mine, after), lines, now)

    async def _chain(self, header: Header, seq: int) -> bytes:
        return (await self._store.line(header.id, seq)).chain if seq else b""

    # -- many records ------------------------------------------------------------------------------------------------

    async def _place(self, walks: list[Walk], sweep: Sweep) -> None:
        """Offer each copy to its members in turn."""
        while True:
            batches: dict[NodeId, list[Walk]] = defaultdict(list)
            for walk in walks:
                while walk.members and walk.taken < walk.wanted:
                    walk.taken += 1
                    if (member := walk.members.pop(0)) != self._me:
                        batches[member].append(walk)
            if not batches:
                return
            await asyncio.gather(*(self._offer(member, batch, sweep) for member, batch in batches.items()))

    async def _offer(self, member: NodeId, walks: list[Walk], sweep: Sweep) -> None:
        outcomes = await self._outcomes(member, [each.header for each in walks], sweep)
        for walk, outcome in zip(walks, outcomes, strict=True):
            if outcome is Outcome.HELD:
                walk.held += 1
                walk.is_outranked |= self._placement.outranks(member, walk.header.id)
            elif outcome is Outcome.REFUSED or (outcome is Outcome.SILENT and sweep.is_hand_over):
                walk.taken -= 1
            if outcome is Outcome.SILENT:
                sweep.silent.add(member)
            sweep.is_settled &= outcome in (Outcome.HELD, Outcome.REFUSED)

    async def _outcomes(self, member: NodeId, headers: list[Header], sweep: Sweep) -> list[Outcome]:
        """Send a member what it lacks of these records, and return the outcome for each."""
        offer = Offer([*map(version, headers)], self._context.now_ms(), sweep.is_hand_over)
        answer = None if member in sweep.silent else await self._batcher.ask(member, offer)
        if not isinstance(answer, Answer):
            return [Outcome.SILENT] * len(headers)
        wanted = set(answer.wanted)
        expected = set(answer.expected)
        refused = set(answer.refused)
        outcomes = [Outcome.HELD] * len(headers)
        pushes = []
        accepts = self._placement.accepts(member)
        peer = self._context.peers.get(member)
        is_full = peer is not None and peer.status == "full"
        for at in sorted(at for at in wanted | expected if 0 <= at < len(headers)):
            if at in refused or not (accepts or is_tombstone(headers[at])):
                outcomes[at] = Outcome.REFUSED
            elif at in wanted:
                pushes.append(at)
            else:
                outcomes[at] = Outcome.PENDING
                # The member had a page of it, or its offer, within the last seconds. With a full disk it refuses
                # the pages, and stopping members would keep each other waiting with their offers.
                if not is_full:
                    self._progress += 1
        failure: Outcome | None = None
        for start in range(0, len(pushes), PUSHED_AT_ONCE):
            indexes = pushes[start : start + PUSHED_AT_ONCE]
            if failure is None:
                pushed = await asyncio.gather(*(self._push(headers[at].id, member) for at in indexes))
                failure = next((each for each in (Outcome.SILENT, Outcome.REFUSED) if each in pushed), None)
                sweep.is_settled &= failure is None
            else:
                pushed = [failure] * len(indexes)
            for at, outcome in zip(indexes, pushed, strict=True):
                outcomes[at] = outcome
        return outcomes

    async def _tombstones_after(self, id: str) -> list[Header]:
        """Return the next slice of the tombstones."""
        found: list[Header] = []
        async with aclosing(self._store.tombstones(id)) as tombstones:
            async for header in tombstones:
                found.append(header)
                if len(found) == TOMBSTONES_AT_ONCE:
                    break
        return found

    async def _next_records(self) -> AsyncIterator[Header]:
        """Yield all blobs, and the next slice of the tombstones."""
        async for header in self._store.headers():
            yield header
        tombstones = await self._tombstones_after(self._swept_to)
        if len(tombstones) == TOMBSTONES_AT_ONCE:
            self._swept_to = tombstones[-1].id
        else:
            self._swept_to = ""
            self._laps_due = max(0, self._laps_due - 1)
        for header in tombstones:
            yield header

    async def _walks(
        self, headers: AsyncIterator[Header], wanted: Callable[[Header], int]
    ) -> AsyncIterator[list[Walk]]:
        """Yield ``headers`` in batches. ``wanted`` returns the number of members for each; 0 skips it."""
        batch: list[Walk] = []
        async for header in headers:
            if self._is_over(header):
                await self._keeper.drop(header)
            elif not _is_upload(header) and not self._awaits_repair(header) and (count := wanted(header)):
                order = self._placement.order(header.id)
                batch.append(Walk(header, order, min(count, len(order))))
            if len(batch) >= OFFERED_AT_ONCE:
                yield batch
                batch = []
        yield batch

    def _is_over(self, header: Header) -> bool:
        return header.closed_ms > 0 and header.until_ms <= self._context.now_ms()

    def _awaits_repair(self, header: Header) -> bool:
        """Whether this copy needs repair first. A member that accepted its offer would wait, and ask no other."""
        return is_complete(header) and header.id in self._store.damaged

    # -- while the node runs -----------------------------------------------------------------------------------------

    @property
    def is_due(self) -> bool:
        """Whether it is time for a sweep."""
        now = self._context.clock()
        return now >= self._paused_until and (now >= self._due or self._swept != self._members())

    def _members(self) -> set[tuple[NodeId, int]]:
        return {(each.id, each.incarnation) for each in self._placement.pool.values()}

    def check_changed(self, changed: Iterable[Header]) -> None:
        """Sweep soon if one of these changed records belongs elsewhere, or if space is short."""
        for each in changed:
            if not _is_upload(each) and (not self._is_keeper(each) or (each.closed_ms and self._store.excess)):
                self.sweep_soon()
                return

    def sweep_soon(self) -> None:
        self._due = 0.0

    def _is_keeper(self, header: Header) -> bool:
        return self._me in self._placement.keepers(header.id, _copies(header))

    async def sweep(self) -> None:
        """Bring every record here to the members that should have it."""
        if self._swept != self._members():
            self._swept = self._members()
            self._backoff.reset()
            self._laps_due = 2 if self._swept_to else 1
        sweep = Sweep()
        count = 0
        self._due = math.inf
        self._redundancy.begin_count()
        try:
            async for walks in self._walks(self._next_records(), _copies):
                count += len(walks)
                self._redundancy.count(walk.header for walk in walks)
                await self._place_and_drop(walks, sweep, lambda header: not self._is_keeper(header))
            await self._evict(sweep)
        except MeshError:
            sweep.is_settled = False
            raise
        finally:
            now = self._context.clock()
            self._paused_until = now + PAUSE_PER_RECORD_S * count
            self._due = min(self._due, now + max(SWEEP_EVERY_S, SWEEP_SHARE * PAUSE_PER_RECORD_S * count))
            if sweep.is_settled:
                self._backoff.reset()
                if self._laps_due:
                    self.sweep_soon()
            else:
                self._due = min(self._due, now + self._backoff.next_s())

    async def _place_and_drop(self, walks: list[Walk], sweep: Sweep, may_drop: Callable[[Header], bool]) -> None:
        hand_overs = self._keeper.hand_overs  # a member that confirms its copy may stop later, and rely on this one
        await self._place(walks, sweep)
        for walk in walks:
            is_surplus = walk.held == walk.wanted and walk.is_outranked
            if is_surplus and may_drop(walk.header):
                await self._before_move(walk.header.id)
            if is_surplus and not self._placement.is_leaving and may_drop(walk.header):
                sweep.is_settled &= await self._give_up(walk, hand_overs)

    async def _give_up(self, walk: Walk, hand_overs: int) -> bool:
        """Remove a surplus copy, and return whether it is absent now."""
        header = walk.header
        is_blob = is_complete(header) and header.id in self._store.sizes  # its offer may have revealed a delete
        if is_blob:
            self._redundancy.on_sent(header.id, Wanted(header.copies, header.until_ms), walk.held)
        is_removed = await self._keeper.drop(header, hand_overs)
        if is_removed and is_blob:
            self._redundancy.on_given_up(header)
        return is_removed

    async def _evict(self, sweep: Sweep) -> None:
        """Free space: remove the least recently used copies that a member of a better rank also has."""
        store = self._store
        ids = sorted(store.sizes, key=lambda id: -store.used.get(id, 0.0)) if store.excess else []
        while ids and (excess := store.excess):
            walks: list[Walk] = []
            while ids and len(walks) < OFFERED_AT_ONCE and excess > 0:
                header = await store.header(ids.pop())
                if header is not None and is_complete(header):
                    order = self._placement.order(header.id)
                    if ahead := order[: order.index(self._me)] if self._me in order else order:
                        walks.append(Walk(header, ahead, 1))
                        excess -= header.size
            await self._place_and_drop(walks, sweep, lambda header: True)
            await asyncio.sleep(0)

    # -- when it stops -----------------------------------------------------------------------------------------------

    async def hand_over(self, deadline: float, is_restart: bool) -> None:
        """Send one copy of each record to the remaining members, and then the other copies."""
        async for header in self._store.headers():
            if not _is_upload(header) and not self._is_over(header):
                self._left[header.id] = header.size
        with suppress(TimeoutError, MeshError):
            await hand_over(self._context, self, deadline, patience_s=STALLED_S)
            if is_restart:
                return  # one copy keeps each blob readable until this node returns with its own
            async with asyncio.timeout(deadline - self._context.clock()):
                await self._replicate()

    async def move(self) -> Round:
        """Send each record that is left to one remaining member."""
        left = self._left
        progress_before = self._progress
        await self._add_tombstones()
        if not left or not self._placement.is_leaving:
            return Round(0)
        sweep = Sweep(is_hand_over=True)
        async for walks in self._walks(self._records_left(), lambda header: 1):
            await self._place(walks, sweep)
            for walk in walks:
                if walk.held:
                    left.pop(walk.header.id, None)
        await self._add_tombstones()
        return Round(len(left), HAND_OVER_PAUSE_S, has_progressed=self._progress > progress_before)

    async def _add_tombstones(self) -> None:
        """Add the next slice to the records that are left, once most of the previous one has moved."""
        if self._handed_to is None or sum(size == 0 for size in self._left.values()) >= TOMBSTONES_AT_ONCE:
            return
        tombstones = await self._tombstones_after(self._handed_to)
        self._left.update((header.id, 0) for header in tombstones)
        self._handed_to = tombstones[-1].id if tombstones else None
        self._progress += bool(tombstones)

    async def _records_left(self) -> AsyncIterator[Header]:
        for id in [*self._left]:
            if (header := await self._store.header(id)) is not None:
                yield copy(header)
            elif id not in self._store.damaged:
                del self._left[id]  # it has expired

    def left_behind(self) -> list[str]:
        do_all_stop = not self._placement.is_leaving and not self._placement.away
        if do_all_stop or not self._left:
            return []
        blobs = f"{len(self._left)} of this node's blobs ({sum(self._left.values())} bytes)"
        return [f"no remaining member has confirmed {blobs}: {fate(self._context)}"]

    async def _replicate(self) -> None:
        """Send the other copies too, after a hand-over. The remaining members repair what this misses."""
        sweep = Sweep()
        async for walks in self._walks(self._next_records(), _copies):
            if self._placement.is_leaving:
                await self._place(walks, sweep)


def renewal(theirs: Header, mine: Header, now_ms: int) -> Extend:
    """Return a message that gives the complete blob ``theirs`` the epoch, expiry, copies and puts of ``mine``."""
    header = replace(theirs, copies=mine.copies, epoch=mine.epoch, closed_ms=mine.closed_ms, until_ms=mine.until_ms)
    header.rest = mine.rest
    header.head = joined(theirs, mine).write(theirs.head)
    return Extend(header, theirs.seq, theirs.chain, [], now_ms)


def _failure(answer: Answer | MeshError) -> Outcome:
    if isinstance(answer, Answer):
        return Outcome.REFUSED if answer.code == FULL else Outcome.PENDING
    return Outcome.REFUSED if isinstance(answer, HandlerFailed) else Outcome.SILENT


def _bytes_of(page: Extend) -> int:
    return sum(len(line.body) for line in page.lines)


def _copies(header: Header) -> int:
    """Return the number of copies wanted. Tombstones go to the first ``COPIES`` members, which every reader asks."""
    return COPIES if is_tombstone(header) else header.copies


def _is_upload(header: Header) -> bool:
    return not header.closed_ms and not is_tombstone(header)


def _is_obsolete(mine: Header, theirs: Header) -> bool:
    """Whether ``mine`` is a blob that was deleted, or the tombstone of one that was put again."""
    if is_complete(mine):
        return is_deleted(mine, theirs)
    return is_tombstone(mine) and is_complete(theirs) and supersedes(theirs, mine)
