"""Copies sealed records to new keepers, and to those that return without them, the newest first.

A sealed record cannot change, so any copy is as good as a majority, and any holder may name new keepers.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from mesh.base.errors import MeshError, StorageFault
from mesh.core.extension import Context
from mesh.storage.records.client import Client
from mesh.storage.records.index import END, FIRST, PAGE, Entry, key_of
from mesh.storage.records.keeper import Keeper
from mesh.storage.records.wire import Code, Config, Lacks, Offer, Row, Stays

LOOK_EVERY_S = 2.0
SECOND_S = 10.0  # keepers other than the coordinator begin this long after members changed: it may lack the record
REST_MAX_S = 60.0  # between passes that copy nothing, unless members change
REFILL_S = 0.5  # of each look, for members that have returned
REFILL_AGAIN_S = 10.0  # after one of them could not take its records
FETCH_S = (0.01, 0.05, 0.2, 1.0)  # pauses while a new keeper fetches a large record


class SealedRecords:
    """The sealed records of one node."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context, self._client, self._keeper = context, client, keeper
        self._members, self._store, self._index = client.members, keeper.store, keeper.store.index
        self._stirred = context.clock()
        self._rest_s = self._rests_until = 0.0
        self._position, self._copied = FIRST, 0  # of the current pass through the index
        self._returned, self._refilled = set[bytes](), set[bytes]()  # for the next pass of ``_refill``, and this one
        self._refill_position, self._refill_rests_until = FIRST, 0.0
        self._stays: dict[bytes, bool] = {}  # during a hand-over: what the other keepers have answered
        self._passed = set[tuple[bytes, ...]]()  # keepers whose records are all handed over, except ``_added``
        self._added: list[tuple[str, Entry]] = []

    def on_members(self, returned: set[bytes]) -> None:
        """Members have changed. Those that have ``returned`` may have missed ends, or come from a backup."""
        self._returned |= returned - {self._members.me}
        self._stirred, self._rest_s, self._rests_until = self._context.clock(), 0.0, 0.0

    async def run(self) -> None:
        """Continue for as long as the node runs."""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            is_able = self._keeper.fault is None and not self._members.is_stopping(self._members.me)
            if is_able and self._context.clock() >= self._rests_until:
                with suppress(MeshError, StorageFault):
                    await self._sweep(self._context.clock() + LOOK_EVERY_S)  # so at most half of the time
            if is_able and self._index.is_counted and self._context.clock() >= self._refill_rests_until:
                with suppress(MeshError, StorageFault):
                    await self._refill(self._context.clock() + REFILL_S)

    async def _refill(self, deadline: float) -> None:
        """Continue the pass that gives members that have returned the records that they lack."""
        if not self._refilled:
            if not self._returned:
                return
            self._refilled = self._returned & {each for keepers in self._index.by_keepers for each in keepers}
            self._returned, self._refill_position = set(), FIRST
        while self._refilled and self._context.clock() < deadline and not self._members.is_stopping(self._members.me):
            entries, position = self._index.page(self._refill_position)
            await asyncio.sleep(0)
            for member in sorted(self._refilled):
                if not await self._give_lacking(member, entries):
                    self._refilled.remove(member)
                    if self._members.is_present(member):
                        self._returned.add(member)
                        self._refill_rests_until = self._context.clock() + REFILL_AGAIN_S
            self._refill_position = position
            if position == END:
                self._refilled.clear()

    async def _give_lacking(self, member: bytes, entries: list[tuple[str, Entry]]) -> bool:
        """False if it cannot take them now."""
        now_ms = self._context.now_ms()
        if not (names := [name for name, each in entries if member in each.keepers and each.until_ms > now_ms]):
            return True
        answer = await self._client.ask(member, Lacks(names, is_refill=True)) if self._members.is_able(member) else None
        if answer is None or answer.code is not Code.DONE:
            return False
        await self._copy_all([name for at, name in enumerate(names) if at in answer.lacking])
        return self._members.is_able(member)

    async def _sweep(self, deadline: float) -> None:
        """Continue the pass through the index, while records lack copies."""
        while wanted := {*filter(self._lacks_copies, self._index.by_keepers)}:
            entries, self._position = self._index.page(self._position)
            self._copied += await self._copy_all([name for name, each in entries if each.keepers in wanted])
            if self._position == END:
                self._rest_s = 0.0 if self._copied else min(2 * self._rest_s + LOOK_EVERY_S, REST_MAX_S)
                self._rests_until = self._context.clock() + self._rest_s
                break
            if self._context.clock() > deadline or self._members.is_stopping(self._members.me):
                return
        self._position, self._copied = FIRST, 0

    def _lacks_copies(self, keepers: tuple[bytes, ...]) -> bool:
        members = self._members
        is_late = self._context.clock() - self._stirred > SECOND_S
        is_mine = is_late or members.coordinator(Config(keepers)) == members.me
        return is_mine and not {*members.target("", keepers)} <= {*keepers}

    async def hand_over(self, deadline: float) -> int:
        """Copy the records that may be on no member that stays; how many of them are left."""
        if not self._members.heirs:
            return 0
        index, done = self._index, 0
        index.on_added = self._on_added
        with suppress(StorageFault):
            while not index.is_counted and self._context.clock() < deadline:
                index.count()
                await asyncio.sleep(0)
        unasked = sorted({each for keepers in index.by_keepers for each in keepers} - self._stays.keys())
        answers = await self._client.poll(unasked, Stays())
        self._stays |= {each: each in answers and answers[each].code is Code.DONE for each in unasked}
        wanted = {*filter(self._may_be_last, index.by_keepers)} - self._passed
        total, position = sum(index.by_keepers[each] for each in wanted), FIRST if wanted else END
        self._passed |= wanted  # now, so that ``_added`` gets what is sealed during the pass
        has_failed = False
        with suppress(StorageFault):
            while position != END and self._context.clock() < deadline:
                entries, position = index.page(position)
                entries = [each for each in entries if each[1].keepers in wanted]
                done += (safe := await self._make_safe(entries))
                has_failed |= safe < len(entries)
        if has_failed or position != END:
            self._passed -= wanted
            return max(1, total - done)
        added, self._added = self._added[:PAGE], self._added[PAGE:]
        added = sorted(dict(each for each in added if self._may_be_last(each[1].keepers)).items())
        if (left := len(added) - await self._make_safe(added)) > 0:
            self._passed -= {entry.keepers for _, entry in added}
        return left + len(self._added)

    def _on_added(self, name: str, entry: Entry) -> None:
        if entry.keepers in self._passed:
            self._added.append((name, entry))

    async def _make_safe(self, entries: list[tuple[str, Entry]]) -> int:
        """Copy those that no staying keeper has; how many are on a member that stays then. Usually its other keepers
        have a record, and one question for a whole page finds that out."""
        lacking = [name for name, _ in entries]
        for member in sorted({member for _, each in entries for member in each.keepers}):
            if lacking and member in self._members.usable and self._stays.get(member):
                answer = await self._client.ask(member, Lacks(lacking[: 4 * PAGE]))
                if answer is not None and answer.code is Code.DONE:
                    positions = {*answer.lacking}
                    lacking = [name for at, name in enumerate(lacking) if at in positions or at >= 4 * PAGE]
        return len(entries) - len(lacking) + await self._copy_all(lacking)

    def _may_be_last(self, keepers: tuple[bytes, ...]) -> bool:
        """A majority of its keepers has a record, so it is safe while half of them stay."""
        usable = self._members.usable
        return 2 * len([each for each in keepers if each in usable and self._stays.get(each)]) < len(keepers)

    async def _copy_all(self, names: list[str]) -> int:
        """How many of them were copied, or are no longer here."""
        await asyncio.sleep(0)
        return sum(await asyncio.gather(*(self._copy(key_of(each)) for each in names)))

    async def _copy(self, key: str) -> bool:
        """Offer a record to the keepers that it should have, and name them when all that are present have it."""
        if (row := await self._store.row(key)) is None or not row.header.is_sealed:
            return row is None and key not in self._store.unreadable
        header, members = row.header, self._members
        target = members.target(header.id, header.config.keepers)
        config = replace(header.config, keepers=target, joining=())
        offer = Offer(Row(replace(header, config=config), row.lines), max(1, header.until_ms - self._context.now_ms()))
        others = [each for each in target if each != members.me and members.is_able(each)]
        for pause in FETCH_S:
            answers = await self._client.poll(others, offer)
            others = [each for each in others if each not in answers or answers[each].code is not Code.DONE]
            if not others:
                with suppress(StorageFault):
                    async with self._keeper.turn():
                        if (mine := await self._store.row(key)) is not None and mine.header.config != config:
                            self._store.put(mine, replace(mine.header, config=config))
                return any(each != members.me and members.is_able(each) for each in target)
            if not any(each.code is Code.BEHIND for each in answers.values()):
                break
            await asyncio.sleep(pause)
        return False
