"""One node's share of all records or of all blobs: it stores and repairs them, and queries other members."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, ClassVar

from mesh.base.errors import Closed, MeshError, StorageFault
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.messaging.content.received import Request
from mesh.storage.batcher import encode_reply
from mesh.storage.blobs.copies import Copies
from mesh.storage.blobs.keeper import Keeper
from mesh.storage.blobs.placement import Placement
from mesh.storage.blobs.questions import QuestionBatcher
from mesh.storage.blobs.record_store import RecordStore
from mesh.storage.blobs.records import ReplicatedRecords
from mesh.storage.blobs.repair import Repair
from mesh.storage.blobs.watches import Watches
from mesh.storage.blobs.wire import Answer, Changed, Header, Names, Question, Read, decode_questions, encode
from mesh.transport.identity import NodeId
from mesh.trust.policy import WRITE_BLOBS, WRITE_RECORDS

UPKEEP_EVERY_S = 2.0  # interval of the upkeep, which repairs copies and removes expired records
SETTLED_S = 0.5  # members often join and leave together, so copies move only after this long without a change …
SETTLING_MAX = 10  # … or after this many such pauses
WAKE_EVERY = 5  # upkeep rounds between two polls by readers that received no notification
CLOSED_MAX = 100_000  # closed records on one node; beyond it, those that expire first are removed
LIST_BYTES = 64 << 10  # of headers in one page

log = logging.getLogger("gossamer.keepers")


class Shard:
    """The records or the blobs on one node.

    ``name`` is part of the names of its requests and its store. ``bytes_max`` limits its size; None means no limit.
    """

    keeper_type: ClassVar[type[Keeper]] = Keeper

    def __init__(
        self, node: CoreNode, name: str, context: Context, placement: Placement, bytes_max: int | None = None
    ) -> None:
        names, clock = Names(name), context.now_ms
        self.context, self.placement = context, placement
        self._need = WRITE_RECORDS if name == "records" else WRITE_BLOBS
        self._loaded, self._members_changed = asyncio.Event(), asyncio.Event()
        self.store = RecordStore(context.store(names.store), self._on_written, clock(), bytes_max)
        self.store.on_damage = self._on_damage
        self.questions = QuestionBatcher(context, names.ask, self._ask)
        self._copies = Copies(context, names.push, placement, self.questions)
        self._watches = Watches(node.id, self.store, self._copies, self.questions)
        self.keeper = self.keeper_type(self.store, clock, self._watches.watch, self._watches.wake)
        self.repair = Repair(
            context, self.store, self.keeper, self.questions, placement, is_periodic=bytes_max is not None
        )
        self.records = ReplicatedRecords(
            context, names.list, self.store, self.questions, self._copies, self._watches, clock
        )
        context.serve(names.push, self.repair.on_push)
        context.serve(names.list, self._on_list)
        placement.on_change.add(self._on_members)
        self._tasks = [context.spawn(self.store.buffer.run(), f"disk of kept {name}")]
        self._upkeep = context.spawn(self._run(), f"kept {name}")

    def close(self) -> None:
        """Wake the readers and cancel the background tasks."""
        self._watches.close()
        for each in (*self._tasks, self._upkeep):
            each.cancel()

    async def begin_hand_over(self) -> dict[str, int]:
        """Stop the upkeep, which would send the same copies. Returns the sizes of the local records."""
        await self._loaded.wait()
        self._upkeep.cancel()
        with suppress(StorageFault):  # those changes were not acknowledged
            await self.store.buffer.written()
        return await self.repair.sizes()

    async def answer(self, request: Request[bytes]) -> bytes:
        """Answer the questions of another node."""
        questions = decode_questions(request.body)
        if not all(isinstance(each, Read) for each in questions):
            self.context.require(self._need, request.sender)
        try:
            return encode_reply(await self._ask(questions, request.sender))
        except StorageFault:
            if self.store.buffer.has_ended:
                raise Closed("what is kept here") from None
            raise

    async def _ask(self, questions: list[Question], asker: NodeId) -> list[Answer]:
        await self._loaded.wait()
        if self.placement.is_leaving and not all(isinstance(each, Read | Changed) for each in questions):
            raise Closed("writing to this keeper", "the node stops")  # also for an offer: its copies do not count
        return await self.keeper.ask(questions, asker)

    def _on_damage(self, id: str) -> None:
        self._copies.hint(id)

    def _on_written(self, changed: dict[str, Header], written: dict[str, Any]) -> None:
        self.repair.check_changed(changed.values())
        self._watches.notify(changed, written)
        self.records.notify(changed.values())

    def _on_members(self) -> None:
        self._members_changed.set()
        self._watches.wake()

    async def _run(self) -> None:
        """Load the local records, then prune and repair them until the node stops."""
        await self.store.load()
        self._loaded.set()
        self.records.notify(self.store.open())
        await self.store.count()
        rng, rounds = self.context.rng("keepers"), 0
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(UPKEEP_EVERY_S):
                    await self._members_changed.wait()
            for _ in range(SETTLING_MAX):
                if not self._members_changed.is_set():
                    break
                self._members_changed.clear()
                await asyncio.sleep(SETTLED_S)
            rounds += 1
            if not rounds % WAKE_EVERY:
                self._watches.wake()
            try:
                await self._prune()
                if self.repair.is_due:
                    await self.repair.sweep()
                await self._copies.repair_hinted(rng)
            except MeshError as wrong:
                log.warning("repairing copies failed, and is tried again soon: %s", wrong)

    async def _prune(self) -> None:
        await self.store.forget(self.context.now_ms(), CLOSED_MAX)

    async def _on_list(self, request: Request[str]) -> AsyncIterator[bytes]:
        """Stream the headers of all local records of a kind."""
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
