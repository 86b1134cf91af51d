"""Reads large MessagePack arrays and strings in parts, so that other threads can run in between.

One call that decodes 100 MB, or only passes over it, holds the interpreter for 0.1 s or more.
"""

import codecs
from collections.abc import Callable, Iterator, Sequence
from functools import cache
from itertools import islice
from typing import Any, get_args, get_origin

import msgpack
import msgspec

from gossamer.crdt.core.errors import InvalidBytes

WHOLE_BYTES_MAX = 4 << 20  # the most that one call decodes. That takes a few ms, or 30 ms for small numbers
PORTION = 1024  # the most items in one portion
PORTION_BYTES = 64 << 10  # the largest portion, unless it is a single item
BUFFER_BYTES_MAX = 1 << 20  # more than any string or bytes in a snapshot, except the content of a text
LONG_STRING = 0xDB  # MessagePack's str 32: four bytes of length follow


def is_long(plain: bytes) -> bool:
    """Whether ``plain`` is an array of more than ``PORTION`` items."""
    # 0xDC begins an array with a 16-bit length, and 0xDD one that needs 32 bits.
    kind = bytes(memoryview(plain)[:5])
    return kind[:1] == b"\xdd" or (kind[:1] == b"\xdc" and int.from_bytes(kind[1:3], "big") > PORTION)


def is_large(plain: bytes | memoryview) -> bool:
    """Whether ``plain`` is too much for one call."""
    return len(plain) > WHOLE_BYTES_MAX


def array_header(count: int) -> bytes:
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def runs(plain: bytes | memoryview, items_max: int) -> Iterator[tuple[int, memoryview]]:
    """Yield the array ``plain`` in portions: the number of items, and their bytes. Raises ``InvalidBytes``."""
    raw = memoryview(plain)
    count = 0
    try:
        items, begin = _header(raw, 0)
        end = begin
        for after in _ends(raw, begin, items):
            if count == items_max or (count and after - begin > PORTION_BYTES):
                yield count, raw[begin:end]
                begin = end
                count = 0
            end = after
            count += 1
    except ValueError, msgpack.UnpackException:
        raise InvalidBytes("snapshot is truncated, or lacks an expected array") from None
    if end < len(raw):
        raise InvalidBytes("malformed snapshot: it has trailing bytes")
    if count:
        yield count, raw[begin:end]


def end_of(plain: bytes | memoryview, at: int, count: int) -> int:
    """Return the offset after ``count`` items that begin at ``at``. Raises ``ValueError`` if there are fewer."""
    try:
        return max(_ends(memoryview(plain), at, count))
    except msgpack.UnpackException:
        raise ValueError("unexpected end of data") from None


def _header(raw: memoryview, at: int) -> tuple[int, int]:
    """Return the length of the array at ``at``, and the offset of its first item. Raises msgpack's errors."""
    unpacker = _unpacker(raw[at : at + 5])
    return unpacker.read_array_header(), at + unpacker.tell()


def _ends(raw: memoryview, at: int, count: int) -> Iterator[int]:
    """Yield the offset after each of ``count`` items that begin at ``at``. Raises msgpack's errors."""
    while count:
        begin = at
        unpacker = _unpacker(raw[at:])
        skip = unpacker.skip
        offset = unpacker.tell
        try:
            while count:
                skip()
                at = begin + offset()
                count -= 1
                yield at
        except msgpack.BufferFull:  # msgpack would copy all of a long string to skip it
            at = _long_end(raw, at)
            count -= 1
            yield at


def _long_end(raw: memoryview, at: int) -> int:
    """Return the offset after a long string at ``at``, or an array that holds one. Raises msgpack's errors."""
    if raw[at] != LONG_STRING:
        count, begin = _header(raw, at)
        return max(_ends(raw, begin, count))
    end = at + 5 + int.from_bytes(raw[at + 1 : at + 5])
    if end > len(raw):
        raise msgpack.OutOfData
    return end


def _unpacker(raw: memoryview) -> Any:
    limits = dict.fromkeys(("max_str_len", "max_array_len"), 1 << 32)  # else they follow the size of the buffer
    return msgpack.Unpacker(_MemoryFile(raw), read_size=PORTION_BYTES, max_buffer_size=BUFFER_BYTES_MAX, **limits)


def fields(plain: bytes | memoryview, count: int, optional: int = 0) -> Sequence[Any]:
    """Split an array of ``count`` items and up to ``optional`` more, without copying them.

    Raises ``InvalidBytes`` or msgspec's errors.
    """
    if is_large(plain):
        found = [item for _, item in islice(runs(plain, 1), count + optional + 1)]
    else:
        found = _decode(list[msgspec.Raw])(plain)
    if not count <= len(found) <= count + optional:
        raise InvalidBytes(f"malformed snapshot: wrong number of fields: expected {count}")
    return found


def decoder(shape: Any) -> Callable[[bytes], Any]:
    """Return a function that decodes the type ``shape``, and reads large tuples and lists in parts.

    That function raises ``InvalidBytes`` or msgspec's errors.
    """
    whole = _decode(shape)
    return lambda plain: _in_parts(plain, shape) if is_large(plain) else whole(plain)


def _in_parts(plain: bytes | memoryview, shape: Any) -> Any:
    kind = get_origin(shape)
    inner = get_args(shape)
    if shape is msgspec.Raw:
        return plain
    if len(plain) <= PORTION_BYTES or kind not in (tuple, list):
        return _decode(shape)(plain)
    if kind is tuple:
        return tuple(map(_in_parts, fields(plain, len(inner)), inner))
    items: list[Any] = []
    for count, run in runs(plain, PORTION):
        items += _decode(shape)(array_header(count) + run) if count > 1 else [_in_parts(run, inner[0])]
    return items


def text_parts(plain: bytes | memoryview) -> Iterator[str]:
    """Decode the string ``plain`` in portions. Raises ``UnicodeError`` or msgspec's errors."""
    raw = memoryview(plain)
    if len(raw) <= PORTION_BYTES or raw[0] != LONG_STRING:
        yield _decode(str)(raw)
        return
    decode = codecs.getincrementaldecoder("utf-8")().decode
    for at in range(5, len(raw), PORTION_BYTES):
        yield decode(raw[at : at + PORTION_BYTES], at + PORTION_BYTES >= len(raw))


@cache  # bounded, since the types come from this code base and not from peers
def _decode(shape: Any) -> Callable[[Any], Any]:
    return msgspec.msgpack.Decoder(shape).decode


class _MemoryFile:
    """A file for msgpack. It is written in Python, so other threads get their turn at each ``read``."""

    def __init__(self, raw: memoryview) -> None:
        self._rest = raw

    def read(self, size: int) -> bytes:
        part = self._rest[:size]
        self._rest = self._rest[size:]
        return bytes(part)
