"""Reads a large MessagePack array in parts, so that other threads can run in between.

One call that decodes 100 MB, or only passes over it, holds the interpreter for 0.1 s or more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any

import msgpack
import msgspec

from crdt.core.errors import InvalidBytes

WHOLE_BYTES_MAX = 4 << 20  # read in one call: a few milliseconds, 30 if all items are small numbers
PORTION = 1024  # items
PORTION_BYTES = 64 << 10  # or fewer, that are at most so large; a larger item is alone

_raws_decode = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def is_long(plain: bytes) -> bool:
    """Whether ``plain`` is an array of more than ``PORTION`` items."""
    kind = bytes(memoryview(plain)[:5])
    return kind[:1] == b"\xdd" or (kind[:1] == b"\xdc" and int.from_bytes(kind[1:3], "big") > PORTION)


def is_large(plain: bytes | memoryview) -> bool:
    """Whether ``plain`` is too much for one call."""
    return len(plain) > WHOLE_BYTES_MAX


def array_header(count: int) -> bytes:
    """What MessagePack puts before so many items."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def runs(plain: bytes | memoryview, items_max: int) -> Iterator[tuple[int, memoryview]]:
    """The items of the array ``plain``, a portion at a time: how many, and their bytes. Raises ``InvalidBytes``."""
    raw = memoryview(plain)
    unpacker = msgpack.Unpacker(_Reader(raw), read_size=PORTION_BYTES, max_buffer_size=0)
    skip, tell, count = unpacker.skip, unpacker.tell, 0
    try:
        left = unpacker.read_array_header()
        begin = end = tell()
        for _ in range(left):
            skip()
            if count == items_max or (count and tell() - begin > PORTION_BYTES):
                yield count, raw[begin:end]
                begin, count = end, 0
            end, count = tell(), count + 1
    except (ValueError, msgpack.UnpackException):
        raise InvalidBytes("a snapshot that is cut off, or has no list where one belongs") from None
    if end < len(raw):
        raise InvalidBytes("a snapshot with more bytes than its lists hold")
    if count:
        yield count, raw[begin:end]


def portions(plain: bytes | memoryview) -> Iterator[bytes]:
    """The array ``plain`` as shorter ones, one after the other. Raises ``InvalidBytes``."""
    return (array_header(count) + run for count, run in runs(plain, PORTION))


def fields(plain: bytes | memoryview, count: int) -> Sequence[Any]:
    """The bytes of each item of an array of ``count``, without a copy. Raises ``InvalidBytes`` or msgspec's errors."""
    found = [each for _, each in islice(runs(plain, 1), count + 1)] if is_large(plain) else _raws_decode(plain)
    if len(found) != count:
        raise InvalidBytes(f"a snapshot with another number of fields where {count} belong")
    return found


def read_columns(plain: bytes, count: int, decode: Callable[[bytes], Sequence[list[Any]]]) -> Any:
    """What ``decode`` makes of ``plain``, an array of ``count`` arrays. Raises as ``fields`` does."""
    if not is_large(plain):
        return decode(plain)
    columns: list[list[Any]] = [[] for _ in range(count)]
    for at, column in enumerate(fields(plain, count)):
        before, after = array_header(count) + array_header(0) * at, array_header(0) * (count - at - 1)
        for part in portions(column):
            columns[at] += decode(before + part + after)[at]
    return columns


class _Reader:
    """A file for msgpack. It is Python's own code, so other threads get their turn at each ``read``."""

    def __init__(self, raw: memoryview) -> None:
        self._rest = raw

    def read(self, size: int) -> bytes:
        part, self._rest = self._rest[:size], self._rest[size:]
        return bytes(part)
