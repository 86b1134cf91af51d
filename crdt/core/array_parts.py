"""Reads a long MessagePack array in parts, so that other threads can run in between."""

from __future__ import annotations

from collections.abc import Iterator

from crdt.core.array_diff import Unlike, count_of, ends
from crdt.core.errors import InvalidBytes

PORTION = 1024  # items
PORTION_BYTES = 64 << 10  # or fewer, that are about so large


def is_long(plain: bytes) -> bool:
    """Whether ``plain`` is an array of more than ``PORTION`` items."""
    kind = bytes(memoryview(plain)[:5])
    return kind[:1] == b"\xdd" or (kind[:1] == b"\xdc" and int.from_bytes(kind[1:3], "big") > PORTION)


def array_header(count: int) -> bytes:
    """What MessagePack puts before so many items."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def portions(plain: bytes) -> Iterator[bytes]:
    """The array ``plain`` as shorter ones, one after the other. Raises ``InvalidBytes``."""
    raw = memoryview(plain)
    try:
        left = count_of(raw)
        each = max(1, min(PORTION, left * PORTION_BYTES // len(raw)))
        places = ends(raw, left, each, 1)
        begin = next(places)
        for end in places:
            yield b"\xdc" + min(left, each).to_bytes(2, "big") + raw[begin:end]
            begin, left = end, left - each
        if begin < len(raw):
            raise InvalidBytes("more than a list")
    except (Unlike, IndexError):
        raise InvalidBytes("a list that ends too early, or is none") from None
