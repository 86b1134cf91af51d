"""A bounded buffer of a node's finished tracing spans, which stores them encoded and in chunks.

Thousands of small objects that live for some seconds would scatter the heap, which slows every request by a fifth.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any

import msgspec

CHUNK_SPANS = 64
FAILED_MAX = 1000  # spans with an error that are kept beyond their chunk

_decode = msgspec.msgpack.Decoder().decode


class SpanBuffer:
    """Keeps about ``bytes_max`` of spans as rows of MessagePack, and drops the oldest."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._chunks: deque[tuple[bytes, int]] = deque()  # each with the time of its last row
        self._newest: list[bytes] = []  # the rows that do not fill a chunk yet
        # The caller also appends the row of each failed span here. These rows do not count towards ``bytes_max``.
        self.failed: deque[bytes] = deque(maxlen=FAILED_MAX if bytes_max else 0)
        self.dropped_ns = 0  # when the newest dropped row was added, or 0

    def add(self, row: bytes, now_ns: int) -> None:
        self._newest.append(row)
        if len(self._newest) >= CHUNK_SPANS or not self._bytes_max:
            chunk = _as_array(self._newest)
            self._newest = []
            self._chunks.append((chunk, now_ns))
            self._bytes += len(chunk)
            while self._bytes > self._bytes_max:
                chunk, self.dropped_ns = self._chunks.popleft()
                self._bytes -= len(chunk)

    def rows(self, containing: bytes = b"") -> Iterator[Any]:
        """The decoded rows, the newest first. Chunks without the bytes ``containing`` are skipped."""
        for chunk in (_as_array(self._newest), *(older for older, _ in reversed(self._chunks))):
            if containing in chunk:
                yield from reversed(_decode(chunk))

    def failed_rows(self, containing: bytes = b"") -> Iterator[Any]:
        """The decoded rows of failed spans that have the bytes ``containing``, the newest first."""
        return (_decode(row) for row in [*reversed(self.failed)] if containing in row)


def _as_array(rows: list[bytes]) -> bytes:
    """Join encoded rows into one MessagePack array. The byte 0xdd begins an array with a 32-bit length."""
    return b"".join((b"\xdd", len(rows).to_bytes(4), *rows))
