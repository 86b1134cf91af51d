"""Creates the storage of records and of blobs when a node first needs it, and hands it over when the node stops."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress

from mesh.base.errors import MeshError
from mesh.core.extension import Context
from mesh.core.node import CoreNode
from mesh.messaging.content.received import Request
from mesh.storage.blobs.base import Records
from mesh.storage.blobs.blob_shard import BlobShard
from mesh.storage.blobs.blobs import Blobs
from mesh.storage.blobs.placement import Placement
from mesh.storage.blobs.shard import Shard

log = logging.getLogger("gossamer.keepers")


class Shards:
    """The shards of one node. ``blob_bytes_max`` limits the size of its blobs."""

    def __init__(self, node: CoreNode, context: Context, blob_bytes_max: int) -> None:
        self._node, self._context, self._blob_bytes_max = node, context, blob_bytes_max
        self._placement = Placement(node, context)
        self.shards: dict[str, Shard] = {}
        self._blobs: Blobs | None = None

    def shard(self, name: str) -> Shard:
        """Return the shard "records" or "blobs", and create it at first use."""
        if name not in self.shards:
            self.shards[name] = (
                BlobShard(self._node, self._context, self._placement, self._blob_bytes_max)
                if name == "blobs"
                else Shard(self._node, name, self._context, self._placement)
            )
        return self.shards[name]

    async def answer(self, name: str, request: Request[bytes]) -> bytes:
        """Answer another node's request to the shard ``name``."""
        return await self.shard(name).answer(request)

    @property
    def records(self) -> Records:
        """The replicated records, each with one writer at a time."""
        return self.shard("records").records

    @property
    def blobs(self) -> Blobs:
        """The store for large values."""
        if self._blobs is None:
            self._blobs = Blobs(self._node, self.shard("blobs"))
        return self._blobs

    async def hand_over(self, timeout_s: float) -> None:
        """Announce that the node stops, and send its records and blobs to the remaining members.

        One copy of each is sent first, then the others. Call this while the node still answers requests.

        It returns at once if no member remains, and gives up when it makes no progress or after ``timeout_s``. All
        copies also stay on this node. A warning counts those that no other member has confirmed.
        """
        self._context.announce("stopping")
        placement, shards = self._placement, {**self.shards}
        if not placement.is_leaving and not placement.away:
            return
        left = {name: await each.begin_hand_over() for name, each in shards.items()}
        with suppress(TimeoutError, MeshError):
            async with asyncio.timeout(timeout_s):
                await asyncio.gather(*(each.repair.hand_over(left[name]) for name, each in shards.items()))
                await asyncio.gather(*(each.repair.replicate() for each in shards.values()))
        if not placement.is_leaving and not placement.away:
            return  # the others have begun to stop too
        has_disk = self._context.peers[self._context.id].has_disk
        fate = "they stay on its disk until it starts again" if has_disk else "it has no disk, so they may be lost"
        for name, sizes in left.items():
            if sizes:
                text = "this node stops, and no member that stays has confirmed %d of its %s (%d bytes): %s"
                log.warning(text, len(sizes), name, sum(sizes.values()), fate)

    def close(self) -> None:
        """Close all shards."""
        self._placement.end()
        for each in self.shards.values():
            each.close()
