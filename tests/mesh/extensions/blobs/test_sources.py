"""File objects and plain iterators as the data of a blob."""

from __future__ import annotations

import asyncio
import io
import random
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES
from gossamer.mesh.extensions.blobs.sources import as_stream
from gossamer.sim import World
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start

DATA = random.Random(1).randbytes(2 * CHUNK_BYTES + 1)


class Upload:
    """Its ``read`` is async, as in FastAPI, and returns less than was asked for."""

    def __init__(self, data: bytes) -> None:
        self.file = io.BytesIO(data)

    async def read(self, size: int) -> bytes:
        return self.file.read(size // 3)


@pytest.fixture(params=["node", "client"])
def put(world: World, request: pytest.FixtureRequest) -> Any:
    (member,) = start(world, 1, lambda _: None)
    user = member if request.param == "node" else connect(world, member)
    return lambda data: world.run_in(user, user.node.blobs.put(data))


def test_each_form_gives_the_same_blob(put: Any) -> None:
    name, file = put(DATA).hash, io.BytesIO(b"head" + DATA)
    file.read(4)
    for data in (file, Upload(DATA), [b"", DATA[:5], b"", bytearray(DATA[5:])], iter(io.BytesIO(DATA))):
        assert put(data).hash == name
    assert not file.closed and put(io.BytesIO()).size == 0


def test_what_is_no_data_is_refused(put: Any) -> None:
    for data in (io.StringIO(""), ["a"], [1], {b"a": b"b"}):
        with pytest.raises(TypeError, match="bytes"):
            put(data)
    upload = Upload(b"a")
    put(upload)
    for data in (upload, upload.file):
        with pytest.raises(ValueError, match=r"seek\(0\)"):
            put(data)
    put(parts := (each for each in [b"a"]))
    with pytest.raises(ValueError, match=r"generator.*ended"):
        put(parts)


async def test_a_stream_reader_is_not_read_by_lines() -> None:
    reader = asyncio.StreamReader(limit=10)
    reader.feed_data(b"a" * 100)
    reader.feed_eof()
    assert [each async for each in as_stream(reader)] == [b"a" * 100]


def test_they_are_read_off_the_loop_and_not_ahead() -> None:
    readers = []

    def parts() -> Iterator[bytes]:
        for _ in range(9):
            readers.append(threading.current_thread())
            yield DATA[:CHUNK_BYTES]

    class File:
        def read(self, size: int) -> bytes:
            return next(parts())

    async def main() -> None:
        for data in (parts(), File()):
            await anext(as_stream(data))

    asyncio.run(main())
    assert len(readers) == 2 and threading.current_thread() not in readers
