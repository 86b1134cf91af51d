"""Stores a large record in pieces, so that other commits can run in between.

    key                  the value itself, if it fits one piece; else the head: HEAD, name, number of pieces (4 bytes)
    key, name, number    a piece; the name is random, so that it is used once

The head is written after the pieces. Until then the old value stands.
"""

from collections.abc import Callable, Iterator

from gossamer.mesh.base.messages import CHUNK_BYTES_MAX
from gossamer.transport.base import KeyRange, Put, Records
from gossamer.transport.spool import Bytes, Spool, Spools

PIECE_BYTES = CHUNK_BYTES_MAX  # so that each piece of a snapshot is sent as one message
NAME_BYTES = 8
HEAD = b"\x02"  # the first byte of a head; a snapshot begins with a MessagePack array, and so with another byte
MARK_BYTES = 64  # the last bytes of a record identify it: they are a snapshot's signature, or a whole head
_END = b"\xff" * (NAME_BYTES + 5)  # above every name and number


def split(table: str, key: bytes, value: Bytes, entropy: Callable[[int], bytes]) -> tuple[Iterator[Put], Put]:
    """Return the records for ``value``: its pieces, if it needs any, and the record of ``key`` to be written last.

    The pieces are copied lazily, because freeing thousands at once would take as long as freeing the value.
    """
    if len(value) <= PIECE_BYTES:
        return iter(()), (table, key, bytes(value))
    name = entropy(NAME_BYTES)
    places = range(0, len(value), PIECE_BYTES)
    puts = (
        (table, key + name + number.to_bytes(4, "big"), bytes(value[at : at + PIECE_BYTES]))
        for number, at in enumerate(places)
    )
    return puts, (table, key, HEAD + name + len(places).to_bytes(4, "big"))


def load(disk: Records, table: str, key: bytes, spool: Spools = Spool) -> Bytes | None:
    """Return the value of ``key``, or ``None`` if it is missing or partly damaged. Raises ``StorageFault``."""
    head = disk.get(table, key)
    if head is None or not head.startswith(HEAD):
        return head
    whole = spool()
    missing = int.from_bytes(head[-4:], "big")
    (key_range,) = named(table, key, head)
    for _, part in disk.scan(*key_range):
        whole.write([part])
        missing -= 1
    return None if missing else whole.finish()


def named(table: str, key: bytes, head: bytes) -> list[KeyRange]:
    """Return the range of keys of the pieces that ``head`` names. The list is empty if ``head`` is the value itself."""
    if not head.startswith(HEAD):
        return []
    name = key + head[1 : 1 + NAME_BYTES]
    return [(table, name, name + _END)]


def strays(disk: Records, table: str, key: bytes, current: list[KeyRange]) -> list[KeyRange]:
    """Return the ranges of the pieces of ``key`` other than ``current``, which a crash has left behind."""
    found: list[KeyRange] = []
    first = key + b"\0"
    after = key + _END
    while (record := next(iter(disk.scan(table, first, after)), None)) is not None:
        piece_key, _ = record
        name = piece_key[: len(key) + NAME_BYTES]
        first = name + _END
        key_range = (table, name, first)
        if key_range not in current:
            found.append(key_range)
    return found


class PieceReader:
    """A stored value that a sender reads piece by piece.

    Without ``read``, ``head`` is the value itself. With ``read``, the last 4 bytes of ``head`` are the number of
    pieces, and ``read(number)`` returns one of them.
    """

    def __init__(
        self,
        head: Bytes,
        read: Callable[[int], bytes | None] | None = None,
        on_close: Callable[[], None] | None = None,
    ) -> None:
        self.mark = bytes(head[-MARK_BYTES:])  # distinguishes it from other values of its key
        if read is None:
            self.parts = max(1, (len(head) + PIECE_BYTES - 1) // PIECE_BYTES)
        else:
            self.parts = int.from_bytes(head[-4:], "big")
        self._read = read or (lambda number: bytes(head[number * PIECE_BYTES : (number + 1) * PIECE_BYTES]))
        self._on_close = [] if on_close is None else [on_close]

    def part(self, number: int) -> bytes | None:
        """Return one piece, or ``None`` if it cannot be read."""
        return self._read(number)

    def closing_with(self, on_close: Callable[[], None]) -> PieceReader:
        """Add a callback for ``close``, and return this object."""
        self._on_close.append(on_close)
        return self

    def close(self) -> None:
        """Release the records that were kept on disk for this reader."""
        while self._on_close:
            self._on_close.pop()()

    def __bytes__(self) -> bytes:
        parts = map(self.part, range(self.parts))
        return b"".join(part for part in parts if part is not None)
