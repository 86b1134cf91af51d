"""Reads the data of a blob from bytes, files or streams."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Coroutine
from functools import partial
from typing import Any, TypeAlias

from mesh.core.node import CoreNode
from mesh.keepers.chunks import CHUNK_BYTES

STAGE = "mesh.staged"  # a store: data of an iterator, until its name is known
Work: TypeAlias = Callable[[Callable[[], Any]], Coroutine[Any, Any, Any]]  # runs a function off the loop


class Source:
    """Data that can be read again from its beginning."""

    def parts(self) -> AsyncGenerator[bytes, None]:
        """Yield the data in parts of ``CHUNK_BYTES``. The last one may be smaller."""
        raise NotImplementedError


class Bytes(Source):
    """Data in memory."""

    def __init__(self, data: Any) -> None:
        try:
            self._data = memoryview(data).cast("B")
        except TypeError:
            kind = type(data).__name__
            raise TypeError(f"a blob is bytes, the path of a file or an async iterator of bytes, not {kind}") from None

    async def parts(self) -> AsyncGenerator[bytes, None]:
        for at in range(0, len(self._data), CHUNK_BYTES):
            yield bytes(self._data[at : at + CHUNK_BYTES])
            await asyncio.sleep(0)


class File(Source):
    """Data in a local file. Reading raises ``OSError``."""

    def __init__(self, path: str | os.PathLike[str], work: Work) -> None:
        self._path, self._work = path, work

    async def parts(self) -> AsyncGenerator[bytes, None]:
        with await self._work(partial(open, self._path, "rb")) as file:
            while part := await self._work(partial(file.read, CHUNK_BYTES)):
                yield part


class Staged(Source):
    """Data that is stored temporarily on this node's disk."""

    def __init__(self, node: CoreNode, prefix: str) -> None:
        self._store, self._prefix, self._count = node.store(STAGE), prefix, 0

    async def add(self, part: bytes) -> None:
        """Append the next part."""
        await self._store.put(f"{self._prefix}{self._count}", part)
        self._count += 1

    async def parts(self) -> AsyncGenerator[bytes, None]:
        for at in range(self._count):
            yield await self._store.get(f"{self._prefix}{at}")

    async def clear(self) -> None:
        """Remove all parts."""
        await self._store.update({}, [f"{self._prefix}{at}" for at in range(self._count)])


async def evenly(data: AsyncIterable[bytes]) -> AsyncGenerator[bytes, None]:
    """Yield the bytes of ``data`` in parts of ``CHUNK_BYTES``."""
    held = bytearray()
    async for each in data:
        held += each
        while len(held) >= CHUNK_BYTES:
            yield bytes(held[:CHUNK_BYTES])
            del held[:CHUNK_BYTES]
    if held:
        yield bytes(held)
