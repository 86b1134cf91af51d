"""The part of the blob store that runs on one node: stores and repairs its copies, and queries other members."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress

from gossamer.mesh.base.errors import Closed, MeshError, StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.blobs.batcher import BlobBatcher
from gossamer.mesh.extensions.blobs.keeper import Keeper
from gossamer.mesh.extensions.blobs.listing import pages
from gossamer.mesh.extensions.blobs.log import is_complete
from gossamer.mesh.extensions.blobs.names import ASK, LIST, STORE
from gossamer.mesh.extensions.blobs.placement import Placement
from gossamer.mesh.extensions.blobs.record_store import RecordStore
from gossamer.mesh.extensions.blobs.redundancy import Redundancy
from gossamer.mesh.extensions.blobs.repair import Repair
from gossamer.mesh.extensions.blobs.rights import WRITE_BLOBS
from gossamer.mesh.extensions.blobs.window import READING, SENDING, Windows
from gossamer.mesh.extensions.blobs.wire import Answer, Header, KeeperRequest, Read, decode_requests
from gossamer.mesh.extensions.storage.batcher import encode_reply
from gossamer.mesh.extensions.storage.clock_steps import KeeperClock
from gossamer.mesh.messaging.content.received import Request
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

UPKEEP_EVERY_S = 2.0  # interval of the upkeep, which repairs copies and removes expired records
SETTLED_S = 0.5  # members often join and leave together, so copies move only after this long without a change …
SETTLING_MAX = 10  # … or after this many such pauses

log = logging.getLogger("gossamer.keepers")


class Shard:
    """The blobs on one node.

    ``before_move`` gets the id of a surplus copy before that is deleted. ``on_deleted`` gets the id of a blob whose
    tombstone a read has found.
    """

    def __init__(
        self,
        context: Context,
        before_move: Callable[[str], Awaitable[None]],
        on_deleted: Callable[[str], Awaitable[None]],
    ) -> None:
        self.context = context
        self.on_deleted = on_deleted
        self.placement = Placement(context)
        self.redundancy = Redundancy(context, self.placement)
        self.is_closed = False
        self.loaded = asyncio.Event()
        self.restore_due = asyncio.Event()  # wakes the ``Scrubber``, which restores damaged copies
        self._members_changed = asyncio.Event()
        bytes_max = context.config.state.blob_bytes_max
        self._clock = KeeperClock(context, STORE)
        self.store = RecordStore(
            context.store(STORE),
            self._on_written,
            self._clock,
            bytes_max,
            on_damage=self.restore_due.set,
            on_tombstone=self._on_tombstone,
        )
        self.batcher = BlobBatcher(context, ASK, self._ask)
        self.sending = Windows(self.batcher.ask_unqueued, SENDING, context.is_linked)
        self.reading = Windows(self.batcher.ask_unqueued, READING, context.is_linked)
        self.keeper = Keeper(self.store, self._clock.now_ms)
        self.repair = Repair(
            context, self.store, self.keeper, self.batcher, self.sending, self.placement, self.redundancy, before_move
        )
        context.serve(LIST, self._on_list)
        self.placement.on_change.add(self._members_changed.set)
        self._writing = context.spawn(self.store.buffer.run(), "disk of kept blobs")
        self._upkeep = context.spawn(self._run(), "kept blobs")

    def close(self) -> None:
        self.is_closed = True
        self.placement.end()
        self._writing.cancel()
        self._upkeep.cancel()

    async def hand_over(self, deadline: float, *, is_restart: bool = False) -> None:
        """Announce that the node stops, and send its blobs to the remaining members.

        One copy of each is sent first, then the others unless ``is_restart``. Call this while the node still
        answers requests.

        It returns at once if no member remains, and gives up when it makes no progress or at ``deadline``. All
        copies also stay on this node. A warning counts those that no other member has confirmed.
        """
        self.context.members.announce("stopping")
        placement = self.placement
        if not placement.is_leaving and not placement.away:
            return
        await self.loaded.wait()
        self._upkeep.cancel()  # it would send the same copies
        with suppress(StorageFault):  # those changes were not acknowledged
            await self.store.buffer.written()
        await self.repair.hand_over(deadline, is_restart)

    async def has_copies(self) -> bool:
        """Whether this node has an intact blob. Repair removes it once the keepers have confirmed theirs."""
        await self.loaded.wait()
        async for header in self.store.headers():
            if is_complete(header) and header.id not in self.store.damaged:
                return True
        return False

    async def answer(self, batch: Request[bytes]) -> bytes:
        requests = decode_requests(batch.body)
        if not all(isinstance(each, Read) for each in requests):
            self.context.rights.require(WRITE_BLOBS, batch.sender)
        try:
            return encode_reply(await self._ask(requests, batch.sender))
        except StorageFault:
            if self.store.buffer.has_ended:
                raise Closed("this node's blob store") from None
            raise

    async def _ask(self, requests: list[KeeperRequest], asker: NodeId) -> list[Answer]:
        await self.loaded.wait()
        if self.placement.is_leaving and not all(isinstance(each, Read) for each in requests):
            raise Closed("writing to this keeper", "the node is stopping")  # also for an offer: its copies do not count
        return await self.keeper.ask(requests, asker)

    def _on_tombstone(self) -> None:
        self.repair.sweep_soon()

    def _on_written(self, changed: Iterable[Header]) -> None:
        headers = [*changed]
        self.redundancy.count(headers)
        self.repair.check_changed(headers)

    async def _run(self) -> None:
        """Load the local records, then prune and repair them until the node stops."""
        await self.store.load()
        self.loaded.set()
        await self.store.count()
        while True:
            with Upkeep():
                await wait_for_event(self._members_changed, UPKEEP_EVERY_S)
            for _ in range(SETTLING_MAX):
                if not self._members_changed.is_set():
                    break
                self._members_changed.clear()
                await asyncio.sleep(SETTLED_S)
            try:
                await self.store.forget(self._clock.now_ms())
                await self.keeper.prune()
                if self.repair.is_due:
                    await self.repair.sweep()
            except MeshError as wrong:
                log.warning("repairing blob copies failed; retrying soon: %s", wrong)

    async def _on_list(self, batch: Request[str]) -> AsyncIterator[bytes]:
        await self.loaded.wait()
        async for page in pages(self.store.headers()):
            yield page
