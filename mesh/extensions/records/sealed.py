"""Re-replicates sealed (finished) task records to new keepers and to those that lack them, the newest first.

A sealed record cannot change, so any copy is as good as a majority, and any holder may name new keepers. There are
three kinds of passes through the index:

sweep      copies records to the members that replace their keepers
refill     gives a keeper that has returned the records that it lacks
hand-over  makes sure, when this node stops, that each record is on a member that stays, and then adds further copies
"""

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.index import END, FIRST, PAGE, IndexEntry, key_of
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.log import code_of, members_with
from gossamer.mesh.extensions.records.wire import Code, Config, Lacks, Offer, Row, Stays
from gossamer.transport.backoff import Backoff
from gossamer.transport.upkeep import Upkeep

CHECK_EVERY_S = 2.0
OTHERS_BEGIN_S = 10.0  # keepers other than the coordinator begin to sweep this long after members changed
SWEEP_PAUSE_MAX_S = 60.0  # between sweeps that copy nothing, unless members change
REFILL_S = 0.5  # how long a refill runs at a time
REFILL_AGAIN_S = 10.0  # after a member could not take its records
FETCH_S = (0.01, 0.05, 0.2, 1.0)  # pauses while a new keeper fetches a large record


class SealedRecords:
    """Keeps the sealed records of one node on enough members."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context = context
        self._client = client
        self._keeper = keeper
        self._members = client.members
        self._store = keeper.store
        self._index = keeper.store.index

        self._members_changed_at = context.clock()
        self._sweep_position = FIRST
        self._sweep_copied = 0  # in the current pass
        self._sweep_backoff = Backoff(CHECK_EVERY_S, SWEEP_PAUSE_MAX_S, context.rng("backoff"))
        self._sweep_at = 0.0

        self._returned: set[bytes] = set()  # the members for the next refill
        self._refilling: set[bytes] = set()  # those of the current one
        self._refill_position = FIRST
        self._refill_at = 0.0

        self._stays: dict[bytes, bool] = {}  # what the other keepers have answered to ``Stays``
        self._handed_over: set[tuple[bytes, ...]] = set()  # the records of these keepers are safe, except ``_added``
        self._added: list[tuple[str, IndexEntry]] = []
        self._spread_position = FIRST
        self._has_spread_failed = False
        self.left = 0  # records that are not known to be on a member that stays, also if ``hand_over`` is cancelled

    def on_members(self, returned: set[bytes]) -> None:
        """Plan a sweep after a change of members, and a refill for those that have ``returned``."""
        # They may have missed the ends of tasks, or come from a backup, which cannot be distinguished from a restart.
        self._returned |= returned - {self._members.me}
        self._members_changed_at = self._context.clock()
        self._sweep_backoff.reset()
        self._sweep_at = 0.0

    async def run(self) -> None:
        """Sweep and refill for as long as the node runs."""
        while True:
            with Upkeep():
                await asyncio.sleep(CHECK_EVERY_S)
            if self._keeper.fault is not None or self._is_stopping():
                continue
            if self._context.clock() >= self._sweep_at:
                with suppress(MeshError, StorageFault):
                    # With this deadline it takes at most half of the time.
                    await self._sweep(self._context.clock() + CHECK_EVERY_S)
            # Before the index is counted, a member could seem to share no record with this node, and be skipped.
            if self._index.is_counted and self._context.clock() >= self._refill_at:
                with suppress(MeshError, StorageFault):
                    await self._refill(self._context.clock() + REFILL_S)

    def _is_stopping(self) -> bool:
        return self._members.is_stopping(self._members.me)

    def _all_keepers(self) -> set[bytes]:
        return {keeper for keepers in self._index.by_keepers for keeper in keepers}

    # -- sweep -------------------------------------------------------------------------------------------------------

    async def _sweep(self, deadline: float) -> None:
        """Continue the pass through the index, while records lack copies."""
        while wanted := set(filter(self._should_sweep, self._index.by_keepers)):
            page = self._index.page(self._sweep_position)
            self._sweep_position = page.last
            names = [name for name, entry in page.entries if entry.keepers in wanted]
            self._sweep_copied += await self._copy_all(names)
            if page.last == END:
                self._sweep_at = self._context.clock()
                if self._sweep_copied:
                    self._sweep_backoff.reset()
                else:
                    # One record that cannot be copied would otherwise have the whole index read again and again.
                    self._sweep_at += self._sweep_backoff.next_s()
                break
            if self._context.clock() > deadline or self._is_stopping():
                return
        self._sweep_position = FIRST
        self._sweep_copied = 0

    def _should_sweep(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether this node should now copy the records of these keepers to a further member."""
        members = self._members
        # The coordinator begins alone, which saves double offers. The others must follow, since it may lack a record.
        may_others_begin = self._context.clock() - self._members_changed_at > OTHERS_BEGIN_S
        if not may_others_begin and members.coordinator(Config(keepers)) != members.me:
            return False
        return self._gains_keeper(keepers)

    def _gains_keeper(self, keepers: tuple[bytes, ...]) -> bool:
        # Whether a keeper is added does not depend on the id.
        target = self._members.target("", keepers)
        return any(member not in keepers for member in target)

    # -- refill ------------------------------------------------------------------------------------------------------

    async def _refill(self, deadline: float) -> None:
        """Continue the current pass, or begin one for the members that have returned since that began."""
        if not self._refilling:
            if not self._returned:
                return
            self._refilling = self._returned & self._all_keepers()
            self._returned = set()
            self._refill_position = FIRST
        while self._refilling and self._context.clock() < deadline and not self._is_stopping():
            page = self._index.page(self._refill_position)
            await asyncio.sleep(0)
            for member in sorted(self._refilling):
                if await self._give_lacking(member, page.entries):
                    continue
                self._refilling.remove(member)
                # ``on_members`` reports an absent member when it returns, but would not report a present one again.
                if self._members.is_present(member):
                    self._returned.add(member)
                    self._refill_at = self._context.clock() + REFILL_AGAIN_S
            self._refill_position = page.last
            if page.last == END:
                self._refilling.clear()

    async def _give_lacking(self, member: bytes, entries: list[tuple[str, IndexEntry]]) -> bool:
        """Copy those of these records that ``member`` should have and lacks. Return False if it cannot take them."""
        now_ms = self._context.now_ms()
        names = [name for name, entry in entries if member in entry.keepers and entry.until_ms > now_ms]
        if not names:
            return True
        if not self._members.is_able(member):
            return False
        answer = await self._client.ask(member, Lacks(names, is_refill=True))
        if answer is None or answer.code is not Code.DONE:
            return False
        await self._copy_all(_select(names, answer.lacking))
        return self._members.is_able(member)

    # -- hand-over ---------------------------------------------------------------------------------------------------

    async def hand_over(self) -> None:
        """Copy the records that may be on no member that stays. Call it again while any are ``left``."""
        if not self._members.successors:
            self.left = 0
            return
        index = self._index
        index.follow(self._on_added)
        with suppress(StorageFault):
            while not index.is_counted:
                index.count()
                self.left = sum(index.by_keepers.values())
                await asyncio.sleep(0)
        # Gossip is too slow here: keepers that stop at once would each count on the others. A node asks only when it
        # is stopping, so of two such keepers at least one learns of the other.
        unasked = sorted(self._all_keepers() - self._stays.keys())
        answers = await self._client.poll(unasked, Stays())
        for keeper in unasked:
            self._stays[keeper] = code_of(keeper, answers) is Code.DONE
        self.left = await self._hand_over_indexed()
        if not self.left:
            self.left = await self._hand_over_added()

    async def release(self) -> bool:
        """Hand over once while this node continues to run. Return whether all records are on other members."""
        if not self._index.by_keepers and self._index.is_counted:
            return True
        try:
            await self.hand_over()
        finally:
            self._handed_over.clear()
        return bool(self._members.successors) and not self.left

    async def spread(self) -> bool:
        """Give the next page of records all their copies on the members that stay. Return whether that worked.

        A search for a key assumes these copies. The others would sweep within seconds, but this stop may partition
        them, as that of a hub does.
        """
        thin = self._under_replicated()
        with suppress(StorageFault):
            page = self._index.page(self._spread_position)
            names = [name for name, entry in page.entries if entry.keepers in thin]
            copied = await self._copy_all(names)
            self._spread_position = page.last
            if copied == len(names):
                return True
        self._has_spread_failed = True
        return False

    @property
    def should_spread(self) -> bool:
        """Whether all records are safe, and ``spread`` has more to do."""
        return not self.left and self._spread_position != END and bool(self._under_replicated())

    def count_unspread(self) -> int:
        """Return how many records lack a copy, because ``spread`` has failed or has not come to them."""
        if self._spread_position == END and not self._has_spread_failed:
            return 0
        return sum(self._index.by_keepers[keepers] for keepers in self._under_replicated())

    def _under_replicated(self) -> set[tuple[bytes, ...]]:
        """Return the sets of keepers to which a successor can be added."""
        if not self._members.successors:
            return set()
        return set(filter(self._gains_keeper, self._index.by_keepers))

    async def _hand_over_indexed(self) -> int:
        """Make one pass for the sets of keepers that still need one. Return how many records are left."""
        wanted = set(filter(self._is_at_risk, self._index.by_keepers)) - self._handed_over
        if not wanted:
            return 0
        self.left = sum(self._index.by_keepers[keepers] for keepers in wanted)
        # They are marked before the pass, so that ``_added`` gets the records that are sealed during it.
        self._handed_over |= wanted
        position = FIRST
        has_failed = False
        with suppress(StorageFault):
            while position != END:
                page = self._index.page(position)
                position = page.last
                entries = [(name, entry) for name, entry in page.entries if entry.keepers in wanted]
                safe = await self._make_safe(entries)
                self.left -= safe
                if safe < len(entries):
                    has_failed = True
        if has_failed or position != END:
            self._handed_over -= wanted
            # The count misses records that were sealed meanwhile, and 0 would end the hand-over.
            return max(1, self.left)
        return 0

    async def _hand_over_added(self) -> int:
        """Hand over one page of the records that were sealed since their pass began. Return how many are left."""
        at_risk = {name: entry for name, entry in self._added[:PAGE] if self._is_at_risk(entry.keepers)}
        del self._added[:PAGE]
        safe = await self._make_safe(sorted(at_risk.items()))
        failed = len(at_risk) - safe
        if failed:
            # They are no longer in ``_added``, so only another pass finds them.
            self._handed_over -= {entry.keepers for entry in at_risk.values()}
        return failed + len(self._added)

    def _on_added(self, name: str, entry: IndexEntry) -> None:
        if entry.keepers in self._handed_over:
            self._added.append((name, entry))

    def _is_staying(self, member: bytes) -> bool:
        return member in self._members.usable and self._stays.get(member, False)

    def _is_at_risk(self, keepers: tuple[bytes, ...]) -> bool:
        """Whether a record with these keepers may be on no member that stays."""
        # A majority of the keepers has the record, and any half of them includes one of that majority.
        staying = sum(map(self._is_staying, keepers))
        return 2 * staying < len(keepers)

    async def _make_safe(self, entries: list[tuple[str, IndexEntry]]) -> int:
        """Copy the records that no staying keeper has. Return how many of all are then on a member that stays."""
        names_max = 4 * PAGE  # what a ``Lacks`` can carry
        lacking = [name for name, _ in entries]
        keepers = {keeper for _, entry in entries for keeper in entry.keepers}
        # Usually another keeper has a record, and one request finds that out for a whole page.
        for keeper in sorted(keepers):
            if lacking and self._is_staying(keeper):
                asked = lacking[:names_max]
                answer = await self._client.ask(keeper, Lacks(asked))
                if answer is not None and answer.code is Code.DONE:
                    lacking = _select(asked, answer.lacking) + lacking[names_max:]
        copied = await self._copy_all(lacking)
        return len(entries) - len(lacking) + copied

    # -- copying -----------------------------------------------------------------------------------------------------

    async def _copy_all(self, names: list[str]) -> int:
        """Return how many of these records were copied, or are no longer here."""
        # Reading the index never yields, so a pass with nothing to copy would block the event loop.
        await asyncio.sleep(0)
        outcomes = await asyncio.gather(*(self._copy(key_of(name)) for name in names))
        return sum(outcomes)

    async def _copy(self, key: str) -> bool:
        """Offer a record to the keepers that it should have. Return whether they have it, or it was removed here."""
        row = await self._store.row(key)
        if row is None:
            return key not in self._store.unreadable
        header = row.header
        if not header.is_sealed:
            return False
        members = self._members
        target = members.target(header.id, header.config.keepers)
        config = replace(header.config, keepers=target, joining=(), stand_ins=())
        offered = Row(replace(header, config=config), row.lines)
        offer = Offer(offered, self._keeper.keep_ms(header))
        others = [member for member in target if member != members.me]
        pending = list(filter(members.is_able, others))
        for pause in FETCH_S:
            answers = await self._client.poll(pending, offer)
            pending = [member for member in pending if code_of(member, answers) is not Code.DONE]
            if not pending:
                # Only now does this copy name the new keepers: from then on the sweep takes it for done.
                await self._set_keepers(key, config)
                return any(map(members.is_able, others))
            if not members_with(Code.BEHIND, answers):
                break
            await asyncio.sleep(pause)
        return False

    async def _set_keepers(self, key: str, config: Config) -> None:
        with suppress(StorageFault):
            async with self._keeper.changing():
                row = await self._store.row(key)
                if row is not None and row.header.config != config:
                    self._store.put(row, replace(row.header, config=config))


def _select(names: list[str], positions: tuple[int, ...]) -> list[str]:
    """Return the names at ``positions``. Those come from another node, so any that are out of range are ignored."""
    wanted = set(positions)
    return [name for position, name in enumerate(names) if position in wanted]
