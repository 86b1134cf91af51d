"""Requests snapshot blocks from a member that runs release 0.5, which does not support ``BlockRequest``.

Such a member accepts requests only for 30 s after it has sent a snapshot. So one bitmap names all missing blocks. They
come concatenated in one transfer, and are stored on arrival like any others.
"""

from __future__ import annotations

from collections.abc import Iterable

from crdt.engine.paging import Maps, blocks_in
from mesh.base.messages import CHUNK_BYTES_MAX, PARTS_AHEAD, BlocksWant, SnapshotPart, SnapshotPull


class BitmapRequest:
    """The request for blocks of the snapshot with ``signature``, and the position of its answer."""

    def __init__(self, stream: str, signature: bytes, maps: Maps) -> None:
        self._stream = stream
        self._signature = signature
        self._maps = maps
        self._transfer: int | None = None  # its number, which the first part names
        self._received = 0  # parts
        self._granted = PARTS_AHEAD

    def message(self, digests: Iterable[bytes]) -> BlocksWant:
        """Return the request for ``digests``. They come in the order of the maps' paths."""
        missing = set(digests)
        blocks = list(blocks_in(dict(sorted(self._maps.items()))))
        wanted = bytearray((len(blocks) + 7) // 8)
        for at, block in enumerate(blocks):
            if block.digest in missing:
                missing.remove(block.digest)
                wanted[at >> 3] |= 1 << (at & 7)
        return BlocksWant(self._stream, self._signature, bytes(wanted))

    def offset_of(self, part: SnapshotPart) -> int | None:
        """Return where ``part`` lies in the answer, or ``None`` if it belongs to an earlier request."""
        if part.blocks_of != self._signature:
            return None
        if self._transfer is None and part.part == 0:
            self._transfer = part.transfer
        if part.transfer != self._transfer:
            return None
        self._received = part.part + 1
        return part.part * CHUNK_BYTES_MAX

    def pull(self) -> SnapshotPull | None:
        """Return the next pull. It follows each part, since the sender ends a transfer after 30 s without one."""
        if self._transfer is None or self._granted >= self._received + PARTS_AHEAD:
            return None
        self._granted = self._received + PARTS_AHEAD
        return SnapshotPull(self._transfer, self._granted)
