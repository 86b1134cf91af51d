"""Stores, reads and garbage-collects (releases) the blobs that hold the files of one folder.

Safety: a push puts every blob of its version, with its timestamp as the epoch. It releases the others by tombstones
with that same epoch, and a keeper applies a tombstone only to copies with a lower one. So a release cannot remove a
blob of a push that wins over it, however the two overlap, and whatever the clocks show.

The blobs carry the folder's name as a label, by which a release also finds those of interrupted and losing pushes.
They bypass the node's cache, since a pull keeps them as files.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable, Mapping
from contextlib import aclosing
from functools import partial

from gossamer.mesh.extensions.blobs.chunks import SMALL_BYTES
from gossamer.mesh.extensions.blobs.download import Download
from gossamer.mesh.extensions.blobs.listing import list_all
from gossamer.mesh.extensions.blobs.log import FIRST, FOREVER_MS, is_complete, tombstone
from gossamer.mesh.extensions.blobs.lookup import locate
from gossamer.mesh.extensions.blobs.puts import Puts
from gossamer.mesh.extensions.blobs.shard import Shard
from gossamer.mesh.extensions.blobs.small import get_small, put_small
from gossamer.mesh.extensions.blobs.sources import Bytes
from gossamer.mesh.extensions.blobs.upload import Upload
from gossamer.mesh.extensions.blobs.wire import COPIES, Extend, Header
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.head import Head
from gossamer.mesh.extensions.folders.names import OLD_BLOBS
from gossamer.mesh.extensions.folders.renewal import Renewed, renew
from gossamer.mesh.extensions.folders.tree import TREE_BYTES_MAX, Piece, Tree, blob_prefix, fingerprint
from gossamer.mesh.extensions.storage.errors import BlobDamaged

LABEL = "folder"
RELEASES_AT_ONCE = 64


class Contents:
    """The blobs of the folder ``name``. Its methods raise the errors of blobs."""

    def __init__(self, shard: Shard, name: str) -> None:
        self._shard = shard
        self._context = shard.context
        self._prefix = blob_prefix(name)
        self.name = name

    async def put(self, data: bytes, stamp: int, copies: int) -> tuple[str, int]:
        """Store data, and return its blob and the number of copies."""
        blob = await self._context.offload(partial(fingerprint, self.name, data))
        source = Bytes(self._prefix + data)
        upload = Upload(self._shard, source, blob, copies, FOREVER_MS, epoch=stamp, labels={LABEL: self.name})
        return str(blob), await upload.run()

    async def put_small(self, absent: Mapping[str, bytes], stamp: int, copies: int) -> dict[str, int]:
        """Store the small ones of some ``absent`` blobs. Returns the numbers of copies; the others need ``put``."""
        small = {
            blob: self._prefix + data
            for blob, data in absent.items()
            if len(data) <= SMALL_BYTES and str(fingerprint(self.name, data)) == blob
        }
        return await put_small(self._shard, small, copies, stamp, {LABEL: self.name})

    async def renew(self, blobs: list[str], stamp: int, copies: int) -> Renewed:
        """Put those of ``blobs`` that are stored already."""
        return await renew(self._shard, blobs, stamp, copies)

    async def get(self, blob: str, bytes_max: int) -> bytes:
        received = bytearray()
        header = await locate(self._shard, blob)
        async with aclosing(Download(self._shard, header).parts()) as parts:
            async for part in parts:
                received += part
                if len(received) > len(self._prefix) + bytes_max:
                    raise FolderError(f"{blob} is larger than the folder {self.name!r} declares. Push it again")
        data = bytes(memoryview(received)[len(self._prefix) :])
        if str(await self._context.offload(partial(fingerprint, self.name, data))) != blob:
            raise BlobDamaged(blob, [])
        return data

    async def get_small(self, group: Iterable[Piece]) -> dict[str, bytes]:
        """Read the small pieces of a group. Returns the data by blob; the others need ``get``."""
        sizes = {piece.blob: piece.size for piece in group if piece.size <= SMALL_BYTES}
        received = await get_small(self._shard, sizes)
        intact = {}
        for blob, stored in received.items():
            data = stored[len(self._prefix) :]
            if len(data) == sizes[blob] and str(fingerprint(self.name, data)) == blob:
                intact[blob] = data
        return intact

    async def tree(self, head: Head) -> Tree:
        raw = await self.get(head.tree, TREE_BYTES_MAX)
        return await self._context.offload(partial(Tree.decode, raw))

    async def older_than(self, stamp: int) -> list[Header]:
        """The blobs that no push since ``stamp`` has put, on the members that answer."""
        headers, _ = await list_all(self._context, OLD_BLOBS, f"{self.name}/{stamp}")
        return [header for header in headers if self._is_older(header, stamp)]

    async def local_older_than(self, stamp: int) -> AsyncIterator[Header]:
        await self._shard.loaded.wait()
        async for header in self._shard.store.headers():
            if self._is_older(header, stamp):
                yield header

    def _is_older(self, header: Header, stamp: int) -> bool:
        return is_complete(header) and header.head.get(LABEL) == self.name and header.epoch[0] < stamp

    async def release(self, blobs: list[Header], stamp: int, needed: Collection[str] = ()) -> None:
        """Delete ``blobs`` as of ``stamp``, except the ``needed`` ones. The next push finds any that this misses."""
        unneeded = [header for header in blobs if header.id not in needed]
        for first in range(0, len(unneeded), RELEASES_AT_ONCE):
            batch = unneeded[first : first + RELEASES_AT_ONCE]
            await asyncio.gather(*(self._delete(header, stamp) for header in batch))

    async def _delete(self, blob: Header, stamp: int) -> None:
        now = self._context.now_ms()
        header = tombstone(blob.id, blob.copies, Puts(deleted=stamp))
        holders = self._shard.placement.holders(blob.id, max(blob.copies, COPIES))
        await self._shard.batcher.ask_all(holders, Extend(header, 0, b"", [FIRST], now))
