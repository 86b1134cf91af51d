"""Stores a large record in pieces, so that other commits can run in between.

    key                  the value itself, if it fits one piece; else the head: HEAD, name, number of pieces (4 bytes)
    key, name, number    a piece; the name is random, so that it is used once

The head is written after the pieces. Until then the old value stands.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from mesh.base.messages import CHUNK_BYTES_MAX
from mesh.transport.base import Cut, Put, Records
from mesh.transport.spool import Bytes, Spool, Spools

PIECE_BYTES = CHUNK_BYTES_MAX  # as snapshots travel
NAME_BYTES = 8
HEAD = b"\x02"  # of the format: a snapshot begins with a MessagePack array, which is another byte
MARK_BYTES = 64  # a signature, or all of a head
_END = b"\xff" * (NAME_BYTES + 5)  # above every name and number


def split(table: str, key: bytes, value: Bytes, entropy: Callable[[int], bytes]) -> tuple[Iterator[Put], Put]:
    """``value`` as records: its pieces, if it needs any, and what makes them the value of ``key``. A piece is copied
    when it is asked for: to free thousands at once would take as long as to free the value."""
    if len(value) <= PIECE_BYTES:
        return iter(()), (table, key, bytes(value))
    name, places = entropy(NAME_BYTES), range(0, len(value), PIECE_BYTES)
    puts = (
        (table, key + name + number.to_bytes(4, "big"), bytes(value[at : at + PIECE_BYTES]))
        for number, at in enumerate(places)
    )
    return puts, (table, key, HEAD + name + len(places).to_bytes(4, "big"))


def load(there: Records, table: str, key: bytes, spool: Spools = Spool) -> Bytes | None:
    """The value of ``key``; ``None`` when it has none, or some of it is damaged. Raises ``StorageFault``."""
    head = there.get(table, key)
    if head is None or not head.startswith(HEAD):
        return head
    whole, missing = spool(), int.from_bytes(head[-4:], "big")
    for _, part in there.scan(*named(table, key, head)[0]):
        whole.write([part])
        missing -= 1
    return None if missing else whole.finish()


def named(table: str, key: bytes, head: bytes) -> list[Cut]:
    """Where the pieces are that ``head``, the record of ``key``, names; none if it is the value itself."""
    if not head.startswith(HEAD):
        return []
    name = key + head[1 : 1 + NAME_BYTES]
    return [(table, name, name + _END)]


def strays(there: Records, table: str, key: bytes, current: list[Cut]) -> list[Cut]:
    """Where pieces are that ``key`` has beside ``current``: a crash left them. One seek a name."""
    found: list[Cut] = []
    first, after = key + b"\0", key + _END
    while (record := next(iter(there.scan(table, first, after)), None)) is not None:
        name = record[0][: len(key) + NAME_BYTES]
        first = name + _END
        if (cut := (table, name, first)) not in current:
            found.append(cut)
    return found


class Whole:
    """A value that may be large, read piece by piece; ``close`` says that no more is wanted. ``mark`` tells it from
    every other value of its key."""

    def __init__(
        self,
        head: Bytes,
        read: Callable[[int], bytes | None] | None = None,
        on_close: Callable[[], None] | None = None,
        blocks_of: bytes = b"",
    ) -> None:
        """``head`` is the value itself, unless ``read`` gives its pieces by number. ``blocks_of``: it is no snapshot,
        but some blocks of the one with this signature."""
        self.blocks_of = blocks_of
        self.mark = bytes(head[-MARK_BYTES:])
        self.parts = max(1, -(-len(head) // PIECE_BYTES)) if read is None else int.from_bytes(head[-4:], "big")
        self._read = read or (lambda number: bytes(head[number * PIECE_BYTES : (number + 1) * PIECE_BYTES]))
        self._on_close = [] if on_close is None else [on_close]

    def part(self, number: int) -> bytes | None:
        """One piece; ``None`` when it cannot be read."""
        return self._read(number)

    def closing_with(self, on_close: Callable[[], None]) -> Whole:
        """This, which now also calls ``on_close``."""
        self._on_close.append(on_close)
        return self

    def close(self) -> None:
        """Let go of what is on disk for this."""
        while self._on_close:
            self._on_close.pop()()

    def __bytes__(self) -> bytes:
        return b"".join(part for number in range(self.parts) if (part := self.part(number)) is not None)
