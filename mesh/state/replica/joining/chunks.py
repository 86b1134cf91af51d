"""Splits a snapshot into chunks, so that a peer can fetch and store it like blocks, by digest.

The content decides where a chunk ends. So the snapshots of two members, or of one member before and after a compaction,
share most of their chunks, and a join can continue with either. Any other boundaries are valid too.

Source  content-defined chunking, Muthitacharoen et al. 2001 (LBFS).
"""

import hashlib
import re

from gossamer.crdt.core.blocks import DIGEST_BYTES
from gossamer.mesh.base.messages import CHUNK_BYTES_MAX, OFFERED_CHUNKS_MAX

LEAST_BYTES = 8 << 10  # size of a chunk; a smaller one would waste less at an interruption, but lengthen the offer
SPREAD = 4  # a chunk ends at this multiple of its least size, even if the content has no boundary
_MULTIPLIER = 0x9E3779B97F4A7C15  # odd, and with evenly mixed bits
_BOUNDARY = re.compile(rb"\xa5[\x00-\x07]")  # occurs every 8 KiB in random bytes


def digest_of(raw: bytes) -> bytes:
    """Return the digest that identifies a chunk or a block."""
    return hashlib.sha256(raw).digest()[:DIGEST_BYTES]


class Chunker:
    """Takes the ``pieces`` of a snapshot in order, and lists the digest and size of each chunk."""

    def __init__(self, pieces: int) -> None:
        self._least = max(LEAST_BYTES, pieces * CHUNK_BYTES_MAX // (OFFERED_CHUNKS_MAX - 1) + 1)
        self._chunks: list[tuple[bytes, int]] = []
        self._rest = b""  # what follows the last boundary

    def add(self, piece: bytes) -> None:
        raw = self._rest + piece
        hashes = _rolling_hashes(raw)
        start = 0
        while True:
            limit = start + SPREAD * self._least
            boundary = _BOUNDARY.search(hashes, start + self._least, min(limit, len(raw)))
            end = limit if boundary is None else boundary.end()
            if end > len(raw):
                break
            self._chunks.append((digest_of(raw[start:end]), end - start))
            start = end
        self._rest = raw[start:]

    def finish(self) -> list[tuple[bytes, int]]:
        if self._rest:
            self._chunks.append((digest_of(self._rest), len(self._rest)))
        return self._chunks


def _rolling_hashes(raw: bytes) -> bytes:
    """Return a hash of the last eight bytes at each position. One long product does that far faster than a loop."""
    product = int.from_bytes(raw, "little") * _MULTIPLIER
    return product.to_bytes(len(raw) + 8, "little")
