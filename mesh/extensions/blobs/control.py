"""The requests with which commands and clients store, read, list and delete blobs through a node."""

from __future__ import annotations

import heapq
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Meta

from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.core.control_request import (
    ControlQuery,
    ControlRequest,
    ControlStream,
    ControlUpload,
    DangerousRequest,
    Limit,
    Name,
    NotSo,
)
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.blobs.extension import BlobsExtension
from gossamer.mesh.extensions.blobs.rights import WRITE_BLOBS

if TYPE_CHECKING:
    from gossamer.mesh.extensions.blobs.blobs import Blobs


class BlobRequest(ControlRequest, frozen=True, kw_only=True):
    """The base class of these requests."""

    namespace: Name = "default"

    def blobs(self, node: CoreNode) -> Blobs:
        keepers = BlobsExtension.of(node).within(self.namespace)
        if (guard := keepers.context.rights.guard) is not None and not isinstance(self, ControlStream):
            keepers.context.rights.require(WRITE_BLOBS, guard.actor)
        if self.namespace != "default" and keepers.context.namespace is None:
            raise NotSo(f"the namespace {self.namespace!r} is not private, so it has no blobs of its own")
        return keepers.blobs


class BlobPut(BlobRequest, frozen=True, tag="blob-put"):
    """Store a file that the node can read; answered with its reference."""

    path: Annotated[str, Meta(min_length=1, max_length=4096)]
    copies: Annotated[int, Meta(ge=1, le=16)] = 2
    keep: Annotated[float, Meta(gt=0)] | None = None

    async def answer(self, node: CoreNode) -> Any:
        ref = await self.blobs(node).put(Path(self.path), self.copies, keep=self.keep)
        return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}


class BlobGet(BlobRequest, ControlQuery, ControlStream, frozen=True, tag="blob-get"):
    """The content of a blob: a stream of bytes."""

    ref: Name

    def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        return self.blobs(node).read(self.ref)


class BlobDelete(BlobRequest, DangerousRequest, frozen=True, tag="blob-delete"):
    """Delete a reference, or all of a hash; answered with whether there was one."""

    for_clients = True
    right = WRITE_BLOBS
    repeatable = True

    ref: Name

    async def danger(self, node: CoreNode) -> Danger | None:
        return self.blobs(node)._danger_of_delete(self.ref)

    async def answer(self, node: CoreNode) -> Any:
        return await self.blobs(node).delete(self.ref)


class BlobUpload(BlobRequest, ControlUpload, frozen=True, tag="blob-upload"):
    """Store the bytes that follow; answered as ``BlobPut`` is."""

    for_clients = delays_stop = True
    right = WRITE_BLOBS

    copies: int = 2
    keep: float | None = None
    # The client chooses it, so an upload that it repeats on another member is still one put.
    token: Annotated[str, Meta(pattern=r"\A([a-z2-7]{16})?\Z")] = ""

    async def receive(self, node: CoreNode, items: AsyncIterator[Any]) -> Any:
        ref = await self.blobs(node)._put_as(self.token, items, self.copies, self.keep)
        return {"ref": str(ref), "bytes": ref.size, "copies": ref.copies}


class BlobConfirm(BlobRequest, ControlStream, frozen=True, tag="blob-confirm"):
    """Wait for the keepers of this member's blobs. The answer is an item of a stream, since streams have no timeout."""

    for_clients = True
    right = "reader"  # not repeatable: another member would confirm other blobs

    timeout: Annotated[float, Meta(ge=0)] | None = None

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        await self.blobs(node).confirm(self.timeout)
        yield True


class BlobList(BlobRequest, ControlQuery, ControlStream, frozen=True, tag="blob-list"):
    """Each reference, and the size of its blob."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        async for each in self.blobs(node):
            yield each.name, each.size


class LargestBlobs(ControlQuery, frozen=True, tag="largest-blobs"):
    """The largest blobs that the caller may see, and the number and size of all."""

    limit: Limit = 100

    async def answer(self, node: CoreNode) -> Any:
        from gossamer.mesh.extensions.blobs.chunks import split_reference

        context = BlobsExtension.of(node).context
        sizes = {
            (namespace, split_reference(ref)[0]): size
            for namespace in dict.fromkeys(("default", *context.private))
            if context.rights.may_see(namespace) and context.rights.may_see(namespace, context.id)
            async for ref, size in BlobList(namespace=namespace).items(node)
        }
        rows: list[dict[str, Any]] = [
            {"ref": ref, "bytes": size, "namespace": namespace} for (namespace, ref), size in sizes.items()
        ]
        largest = heapq.nlargest(self.limit, rows, key=lambda row: row["bytes"])
        return {"rows": largest, "count": len(rows), "bytes": sum(row["bytes"] for row in rows)}
