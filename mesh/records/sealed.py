"""The upkeep of sealed records: forgets them after their time, and copies them to new keepers.

A sealed record cannot change, so any copy is as good as a majority, and any holder may name new keepers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from mesh.base.errors import MeshError, StorageFault
from mesh.core.extension import Context
from mesh.records.client import Client
from mesh.records.keeper import Keeper
from mesh.records.wire import Code, Config, Offer, Row, Stays

SEALED_MAX = 100_000  # on one node; past it those go first whose time is over first
LOOK_EVERY_S = 2.0
SECOND_S = 10.0  # keepers other than the coordinator begin this long after members changed: it may lack the record
AT_ONCE = 200
FETCH_S = (0.01, 0.05, 0.2, 1.0)  # pauses while a new keeper fetches a large record


class SealedRecords:
    """The sealed records of one node."""

    def __init__(self, context: Context, client: Client, keeper: Keeper) -> None:
        self._context, self._client, self._keeper = context, client, keeper
        self._members, self._store = client.members, keeper.store
        self._stirred = context.clock()
        self._counting = asyncio.Lock()
        self._stays: dict[bytes, bool] = {}  # during a hand-over: what the other keepers have answered

    def on_members(self) -> None:
        """Members have changed."""
        self._stirred = self._context.clock()

    async def run(self) -> None:
        """Go on for as long as the node runs."""
        rests_until = 0.0
        while True:
            await self._count()
            await asyncio.sleep(LOOK_EVERY_S)
            if self._keeper.fault is not None or not self._store.sealed:
                continue
            with suppress(MeshError, StorageFault):
                await self._store.forget(self._context.now_ms(), SEALED_MAX)
                if (began := self._context.clock()) >= rests_until and not self._members.is_stopping(self._members.me):
                    await self._sweep(self._lacks_copies, began + LOOK_EVERY_S)
                    rests_until = 2 * self._context.clock() - began  # at most half of the time

    async def _count(self) -> None:
        async with self._counting:
            while not self._store.is_counted:
                await self._store.count()

    def _lacks_copies(self, keepers: tuple[bytes, ...]) -> bool:
        members = self._members
        is_late = self._context.clock() - self._stirred > SECOND_S
        is_mine = is_late or members.coordinator(Config(keepers)) == members.me
        return is_mine and not {*members.target("", keepers)} <= {*keepers}

    async def hand_over(self, deadline: float) -> int:
        """Copy the records that may be on no member that stays; how many of them are left."""
        if not self._members.heirs:
            return 0
        await self._count()
        unasked = sorted({each for keepers in self._store.sealed for each in keepers} - self._stays.keys())
        answers = await self._client.poll(unasked, Stays())
        self._stays |= {each: each in answers and answers[each].code is Code.DONE for each in unasked}
        with suppress(StorageFault):
            await self._store.buffer.written()
            await self._sweep(self._may_be_last, deadline)
        return sum(count for keepers, count in self._store.sealed.items() if self._may_be_last(keepers))

    def _may_be_last(self, keepers: tuple[bytes, ...]) -> bool:
        """A majority of its keepers has a record, so it is safe while half of them stay."""
        usable = self._members.usable
        return 2 * len([each for each in keepers if each in usable and self._stays.get(each)]) < len(keepers)

    async def _sweep(self, is_wanted: Callable[[tuple[bytes, ...]], bool], deadline: float) -> None:
        wanted, rows = {*filter(is_wanted, self._store.sealed)}, list[Row]()
        if not wanted:
            return
        async for row in self._store.sealed_rows():
            if row.header.config.keepers in wanted:
                rows.append(row)
            if len(rows) >= AT_ONCE:
                await asyncio.gather(*map(self._copy, rows))
                rows = []
                if self._context.clock() > deadline:
                    return
        await asyncio.gather(*map(self._copy, rows))

    async def _copy(self, row: Row) -> None:
        """Offer a record to the keepers that it should have, and name them when all that are present have it."""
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
                        if (mine := await self._store.row(header.key)) is not None:
                            self._store.put(mine, replace(mine.header, config=config))
                return
            if not any(each.code is Code.BEHIND for each in answers.values()):
                return
            await asyncio.sleep(pause)
