"""One node's share of all records, or of all blobs: what it stores, repairs and asks others for."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Any

from mesh import Closed, MeshError, Node, NodeId, Request, StorageFault
from mesh.extension import Spawn
from mesh.keepers.batcher import encode_reply
from mesh.keepers.copies import Copies
from mesh.keepers.following import Following
from mesh.keepers.keeper import Keeper
from mesh.keepers.placement import Placement
from mesh.keepers.questions import Questions
from mesh.keepers.record_store import RecordStore
from mesh.keepers.records import KeptRecords
from mesh.keepers.repair import ABANDONED_MS, Repair
from mesh.keepers.wire import Answer, Header, Names, Question, decode_questions, encode

LOOK_EVERY_S = 2.0  # at what is owed to keepers, and over
SETTLED_S = 0.5  # members often come and go together: copies move once they stood still for so long
WAKE_EVERY = 5  # looks: how often readers ask although nothing was said to have changed
REST_S = 0.0003  # between sweeps, for each record: some ten times what it costs to look at it
CLOSED_MAX = 100_000  # closed records of one node; past it those go first whose time is over first
LIST_BYTES = 64 << 10  # of headers at a time

log = logging.getLogger("gossamer.keepers")


@dataclass(frozen=True, slots=True)
class World:
    """What is not the node's own. ``clock`` is wall time in ms, ``spawn`` runs a task beside others."""

    spawn: Spawn
    clock: Callable[[], int]
    rng: Random


class Archive:
    """``name`` stands in its requests and its store. ``bytes_max``: what it keeps at most, None: as much as comes."""

    def __init__(self, node: Node, name: str, world: World, bytes_max: int | None = None) -> None:
        names = Names(name)
        self.world, self._is_limited = world, bytes_max is not None
        self._loaded, self._moved = asyncio.Event(), asyncio.Event()
        self.store = RecordStore(node.store(names.store), self._on_written, world.clock(), bytes_max)
        self.placement = Placement(node, world.clock, self._on_members)
        self.questions = Questions(node, names.ask, world.spawn, self._ask)
        self.copies = Copies(node, names.push, self.placement, self.questions)
        self._following = Following(node.id, self.store, self.copies, self.questions)
        self.keeper = Keeper(self.store, world.clock, self._following.watch, self._following.wake)
        self._repair = Repair(node.id, self.store, self.keeper, self.questions, self.placement)
        self.records = KeptRecords(
            node, names.list, self.store, self.questions, self.copies, self._following, world.clock
        )  # fmt: skip
        node.on(names.push)(self._repair.on_push)
        node.on(names.list)(self._on_list)
        self._tasks = [
            world.spawn(self.store.buffer.run(), f"disk of kept {name}"), world.spawn(self._run(), f"kept {name}")
        ]  # fmt: skip

    def close(self) -> None:
        """The node ends."""
        self.placement.end()
        self._following.close()
        for each in self._tasks:
            each.cancel()

    async def answer(self, request: Request[bytes]) -> bytes:
        """Another node asks, or tells."""
        try:
            return encode_reply(await self._ask(decode_questions(request.body), request.sender))
        except StorageFault:
            if self.store.buffer.has_ended:
                raise Closed("what is kept here") from None
            raise

    async def _ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        await self._loaded.wait()
        return await self.keeper.ask(questions, asker)

    def _on_written(self, changed: dict[str, Header], written: dict[str, Any]) -> None:
        self._repair.look(changed.values())
        self._following.tell(changed, written)
        self.records.tell(changed.values())

    def _on_members(self) -> None:
        self._moved.set()
        self._following.wake()

    async def _run(self) -> None:
        """Look after what is kept here, for as long as the node runs."""
        await self.store.load()
        self._loaded.set()
        self.records.tell(self.store.open())
        await self.store.count()
        loop, rests_until, looks = asyncio.get_running_loop(), 0.0, 0
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_EVERY_S):
                    await self._moved.wait()
            while self._moved.is_set():
                self._moved.clear()
                await asyncio.sleep(SETTLED_S)
            looks += 1
            if not looks % WAKE_EVERY:
                self._following.wake()
            try:
                if self._repair.is_wanted and loop.time() >= rests_until:
                    rests_until = loop.time() + REST_S * await self._repair.sweep()
                await self.copies.repair_hinted(self.world.rng)
                await self.store.forget(self.world.clock(), CLOSED_MAX)
                if self._is_limited:
                    await self._repair.abandon(self.world.clock() - ABANDONED_MS)
                if self.store.is_nearly_full:
                    await self._repair.evict()
            except MeshError as wrong:
                log.warning("what is kept is looked after again soon: %s", wrong)

    async def _on_list(self, request: Request[str]) -> AsyncIterator[bytes]:
        """All headers of a kind."""
        await self._loaded.wait()
        page, size = list[Header](), 0
        async for header in self.store.headers():
            if header.kind == request.body:
                page.append(header)
                size += len(encode(header))
            if size > LIST_BYTES:
                yield encode(page)
                page, size = [], 0
        yield encode(page)
