"""Reads the data of a blob from bytes, files or streams."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Coroutine, Iterable, Iterator, Mapping, Set
from contextlib import suppress
from functools import partial
from inspect import isasyncgen, isgenerator
from typing import Any, Protocol

from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES

STAGE = "mesh.staged"  # a store: data of an iterator, until its name is known
type Work = Callable[[Callable[[], Any]], Coroutine[Any, Any, Any]]  # runs a function off the loop


class Readable(Protocol):
    """A binary file object. Its ``read`` may be async, as that of FastAPI's ``UploadFile`` is."""

    def read(self, size: int, /) -> Any: ...


class Source:
    """Data that can be read again from its beginning."""

    def parts(self) -> AsyncGenerator[bytes]:
        """Yield the data in parts of ``CHUNK_BYTES``. The last one may be smaller."""
        raise NotImplementedError


class Bytes(Source):
    """Data in memory."""

    def __init__(self, data: Any) -> None:
        try:
            self._data = memoryview(data).cast("B")
        except TypeError:
            kind = type(data).__name__
            text = f"a blob must be bytes, a file path, a binary file object or an iterator of bytes, not {kind}"
            raise TypeError(text) from None

    async def parts(self) -> AsyncGenerator[bytes]:
        for at in range(0, len(self._data), CHUNK_BYTES):
            yield bytes(self._data[at : at + CHUNK_BYTES])
            await asyncio.sleep(0)


class File(Source):
    """Data in a local file. Reading raises ``OSError``."""

    def __init__(self, path: str | os.PathLike[str], work: Work) -> None:
        self._path = path
        self._work = work

    async def parts(self) -> AsyncGenerator[bytes]:
        with await self._work(partial(open, self._path, "rb")) as file:
            while part := await self._work(partial(file.read, CHUNK_BYTES)):
                yield part


class Staged(Source):
    """Data that is stored temporarily on this node's disk."""

    def __init__(self, context: Context, prefix: str) -> None:
        self._store = context.store(STAGE)
        self._prefix = prefix
        self._count = 0

    async def add(self, part: bytes) -> None:
        await self._store.put(f"{self._prefix}{self._count}", part)
        self._count += 1

    async def parts(self) -> AsyncGenerator[bytes]:
        for at in range(self._count):
            yield await self._store.get(f"{self._prefix}{at}")

    async def clear(self) -> None:
        await self._store.update({}, [f"{self._prefix}{at}" for at in range(self._count)])


def as_stream(data: Any) -> Any:
    """A file object or a plain iterator as an async iterator of bytes. All other data is returned as it is.

    They may block for any time, so they are read as a function of the application is run: in a thread of its own.
    """
    if _has_ended(data):
        raise ValueError("the generator has ended, so the blob would be empty: make a new one for each try")
    if hasattr(data, "readexactly"):  # a ``StreamReader`` iterates over lines, and refuses a long one
        return _read_file(data)
    if isinstance(data, AsyncIterable | str | os.PathLike | Mapping | Set):
        return data
    with suppress(TypeError), memoryview(data):
        return data
    if callable(getattr(data, "read", None)):
        return _read_file(data)
    return _read_iterator(iter(data)) if isinstance(data, Iterable) else data


def _has_ended(data: Any) -> bool:
    return (isgenerator(data) and data.gi_frame is None) or (isasyncgen(data) and data.ag_frame is None)


async def _read_file(file: Readable) -> AsyncGenerator[bytes]:
    is_empty = True
    while part := _checked(await threads.call(file.read, (CHUNK_BYTES,), {})):
        is_empty = False
        yield part
    if is_empty and await _position(file):
        raise ValueError("the file is at its end, so the blob would be empty: call seek(0) on it first")


async def _position(file: Any) -> int:
    """Return the file position, or 0 if there is none, as for a pipe."""
    with suppress(AttributeError, OSError, ValueError):
        return int(await threads.call(getattr(file, "file", file).tell, (), {}))  # an upload wraps its file
    return 0


async def _read_iterator(items: Iterator[bytes]) -> AsyncGenerator[bytes]:
    def take() -> bytes:
        """Read several small items at once, since each switch to a thread takes time."""
        held = bytearray()
        for each in items:
            held += _checked(each)
            if len(held) >= CHUNK_BYTES:
                break
        return bytes(held)

    while part := await threads.call(take, (), {}):
        yield part


def _checked(part: Any) -> Any:
    if isinstance(part, bytes | bytearray):
        return part
    try:
        return memoryview(part).tobytes()
    except TypeError:
        remedy = 'open files with "rb", and encode strings'
        raise TypeError(f"the parts of a blob must be bytes, not {type(part).__name__}: {remedy}") from None


async def evenly(data: AsyncIterable[bytes]) -> AsyncGenerator[bytes]:
    """Yield the bytes of ``data`` in parts of ``CHUNK_BYTES``."""
    held = bytearray()
    async for each in data:
        held += _checked(each)
        while len(held) >= CHUNK_BYTES:
            yield bytes(held[:CHUNK_BYTES])
            del held[:CHUNK_BYTES]
    if held:
        yield bytes(held)
