"""``client.blobs``: the blobs of the mesh, through a member."""

import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable
from contextlib import aclosing

from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.errors import MeshUnreachable
from gossamer.mesh.control.session import Kind, Lost
from gossamer.mesh.extensions.blobs.blobs import BlobRef, Blobs, Data, name_of
from gossamer.mesh.extensions.blobs.chunks import new_token
from gossamer.mesh.extensions.blobs.control import BlobConfirm, BlobDelete, BlobGet, BlobList, BlobUpload
from gossamer.mesh.extensions.blobs.sources import Bytes, File, evenly
from gossamer.transport.offload import offloaded


class RemoteBlobs(Blobs):
    """A client's blobs. A transfer fails over to another member, unless its source is an iterator or a file object."""

    def __init__(self, connection: Callable[[], Connection], namespace: str = "default") -> None:
        self._connection = connection
        self._namespace = namespace
        self._offload = lambda work: offloaded(connection().env, work)

    def _new_token(self) -> str:
        return new_token(self._connection().env.rng("references"))

    async def _put(self, token: str, data: Data, copies: int, keep: float | None) -> BlobRef:
        connection = self._connection()
        request = BlobUpload(copies, keep, token, namespace=self._namespace)
        attempt = connection.attempt()
        while True:
            with attempt:
                if isinstance(data, AsyncIterable):
                    parts = evenly(data)
                else:
                    parts = (File(data, self._offload) if isinstance(data, str | os.PathLike) else Bytes(data)).parts()
                has_read = False
                try:
                    async with connection.open(request) as channel, aclosing(parts):
                        await anext(channel)  # the member is ready for them
                        async for part in parts:
                            has_read = True
                            await channel.send(part)
                        channel.session.send(channel.number, Kind.END, None)
                        stored = await channel.answer()
                except Lost:
                    if has_read and isinstance(data, AsyncIterable):
                        why = "the member failed while it received a blob, and its data cannot be read again"
                        raise MeshUnreachable(why, may_take_effect=True) from None
                    raise
                return BlobRef(stored["ref"], stored["bytes"], stored["copies"])

    async def _confirm(self, timeout_s: float | None) -> None:
        try:
            async for _ in self._connection().stream(BlobConfirm(timeout_s, namespace=self._namespace)):
                pass
        except Lost:
            raise MeshUnreachable("the member failed before its blobs were confirmed") from None

    async def delete(self, ref: BlobRef | str) -> bool:
        return bool(await self._connection().ask(BlobDelete(name_of(ref), namespace=self._namespace)))

    async def read(self, ref: BlobRef | str) -> AsyncGenerator[bytes]:
        connection = self._connection()
        request = BlobGet(name_of(ref), namespace=self._namespace)
        done = 0
        attempt = connection.attempt()
        while True:
            with attempt:
                async with connection.open(request) as channel:
                    at = 0
                    async for part in channel:
                        if (at := at + len(part)) > done:
                            new = part[done - at :]
                            done = at
                            yield new
                return

    async def __aiter__(self) -> AsyncIterator[BlobRef]:
        seen = set[str]()
        async with aclosing(self._connection().stream(BlobList(namespace=self._namespace))) as blobs:
            async for name, size in blobs:
                if name not in seen:
                    seen.add(name)
                    yield BlobRef(name, size, 0)
