"""Attaches the blob store to a node: its request handlers, its local shard and its cache."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.core.extension import Context, Extension, StoredItem
from gossamer.mesh.core.metrics import EMPTY
from gossamer.mesh.core.scrub import ScrubExtension
from gossamer.mesh.extensions.blobs.names import ASK, DELETED, STORE
from gossamer.mesh.extensions.blobs.rights import WRITE_BLOBS
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.extensions.blobs.blobs import Blobs
    from gossamer.mesh.extensions.blobs.cache import BlobCache
    from gossamer.mesh.extensions.blobs.shard import Shard


class BlobsExtension(Extension):
    """Creates the shard at first use, at the first request, or at the start if this node has stored blobs."""

    control = ("gossamer.mesh.extensions.blobs.control",)

    def __init__(self) -> None:
        self._shard: Shard | None = None
        self._blobs: Blobs | None = None
        self._cache: BlobCache | None = None
        self.is_restarting = False  # after the next stop, a supervisor starts this node again at once

    def open(self, context: Context) -> None:
        super().open(context)
        context.serve(ASK, self._answer)
        context.serve(DELETED, self._on_deleted)
        ScrubExtension.of(context.node).store_repairs[STORE] = self._repair
        if context.namespace is None:
            context.reports.explain.append(self._explain)
        context.metrics.queue(
            "blob_requests",
            "bytes",
            "Requests about blobs for one keeper. At the limit they fail for that keeper.",
            lambda: self._shard.batcher.fill() if self._shard else EMPTY,
        )

    def start(self) -> None:
        if not self.context.store(STORE).is_empty:
            _ = self.shard

    @property
    def shard(self) -> Shard:
        """This node's share of all blobs. Raises ``Closed``."""
        if self._shard is None:
            from gossamer.mesh.extensions.blobs.scrubber import Scrubber
            from gossamer.mesh.extensions.blobs.shard import Shard

            self._shard = Shard(
                self.context,
                before_move=lambda id: self.cache.take_over(id),
                on_deleted=lambda id: self.cache.discard(id),
            )
            self._scrubber = Scrubber(self._shard)
        return self._shard

    @property
    def blobs(self) -> Blobs:
        """Raises ``Closed``."""
        if self._blobs is None:
            from gossamer.mesh.extensions.blobs.blobs import Blobs

            self._blobs = Blobs(self.context.node, self.shard, self.cache)
        return self._blobs

    @property
    def cache(self) -> BlobCache:
        """Raises ``Closed``."""
        if self._cache is None:
            from gossamer.mesh.extensions.blobs.cache import BlobCache

            self._cache = BlobCache(self.context, lambda: self.shard.store)
        return self._cache

    def _explain(self) -> list[dict[str, Any]]:
        context = self.context
        visible = [inner for namespace, inner in context.private.items() if context.rights.may_see(namespace)]
        shards = [inner.extension(BlobsExtension)._shard for inner in (context, *visible)]
        return [row for shard in shards if shard is not None for row in shard.redundancy.explain()]

    async def _repair(self) -> None:
        await self.shard.loaded.wait()
        await self._scrubber.check()

    async def _on_deleted(self, request: Request[str]) -> None:
        with suppress(Closed):
            self.context.rights.require(WRITE_BLOBS, request.sender)
            await self.cache.discard(request.body)

    async def _answer(self, request: Request[bytes]) -> bytes:
        with suppress(Closed):
            return await self.shard.answer(request)
        return b""  # this node is stopping, which the requester soon detects

    @property
    def has_data(self) -> bool:
        return self._shard is not None and not self.context.store(STORE).is_empty

    async def drain(self, grace_s: float) -> None:
        if self._shard is not None:
            self.context.members.announce("stopping")

    async def hand_over(self, deadline: float) -> None:
        if self._shard is not None:
            await self._shard.hand_over(deadline, is_restart=self.is_restarting)

    async def _release(self) -> bool:
        return self._shard is None or not await self._shard.has_copies()

    async def _discard_deleted(self) -> list[str]:
        from gossamer.mesh.extensions.blobs.lookup import find_deletes, list_names

        cached = await self.cache.ids()
        if cached and (silent := await find_deletes(self.shard, cached)):
            names = list_names(self.context, silent)
            return [f"its cache may have deleted blobs, since {names} did not answer. Try again"]
        return []

    async def _stored_items(self) -> AsyncGenerator[StoredItem]:
        shard = self._shard
        if shard is None:
            return
        from gossamer.mesh.extensions.blobs.log import is_complete, puts_of

        await shard.loaded.wait()
        # ``seq`` has the order of ``supersedes``.
        async for header in shard.store.tombstones():  # each shows that earlier copies are not needed
            yield StoredItem(f"blob {header.id}", 2 * puts_of(header).last_delete, until_ms=0)
        async for header in shard.store.headers():
            if is_complete(header) and header.id not in shard.store.damaged:
                epoch, _ = header.epoch
                yield StoredItem(f"blob {header.id}", 2 * epoch + 1, header.until_ms, max(epoch, header.closed_ms))

    def close(self) -> None:
        if self._shard is not None:
            self._shard.close()
            self._scrubber.close()
        self._shard = None
        self._blobs = None
        self._cache = None
        super().close()
