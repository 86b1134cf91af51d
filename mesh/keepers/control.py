"""The control requests about blobs."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from typing import Annotated, Any

from msgspec import Meta

from mesh.core.control_request import ControlRequest, ControlStream, ControlUpload, Name
from mesh.core.node import CoreNode
from mesh.keepers.extension import KeepersExtension


class BlobPut(ControlRequest, frozen=True, tag="blob-put"):
    """Store a file that the node can read; answered with its reference."""

    path: Annotated[str, Meta(min_length=1, max_length=4096)]
    copies: Annotated[int, Meta(ge=1, le=16)] = 2
    keep: Annotated[float, Meta(gt=0)] | None = None

    async def answer(self, node: CoreNode) -> Any:
        ref = await KeepersExtension.of(node).shards.blobs.put(Path(self.path), self.copies, keep=self.keep)
        return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}


class BlobGet(ControlStream, frozen=True, tag="blob-get"):
    """The content of a blob: a stream of bytes."""

    for_clients = True

    ref: Name

    def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        return KeepersExtension.of(node).shards.blobs.read(self.ref)


class BlobDelete(ControlRequest, frozen=True, tag="blob-delete"):
    """Remove a blob from all members; answered with whether there was one."""

    for_clients = True

    ref: Name

    async def answer(self, node: CoreNode) -> Any:
        return await KeepersExtension.of(node).shards.blobs.delete(self.ref)


class BlobUpload(ControlUpload, frozen=True, tag="blob-upload"):
    """Store the bytes that follow; answered as ``BlobPut`` is."""

    for_clients = delays_stop = True

    copies: int = 2
    keep: float | None = None

    async def receive(self, node: CoreNode, items: AsyncIterator[Any]) -> Any:
        ref = await KeepersExtension.of(node).shards.blobs.put(items, self.copies, keep=self.keep)
        return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}


class BlobList(ControlStream, frozen=True, tag="blob-list"):
    """The name and the size of each blob."""

    for_clients = True

    async def items(self, node: CoreNode) -> AsyncGenerator[Any, None]:
        async for each in KeepersExtension.of(node).shards.blobs:
            yield each.name, each.size
