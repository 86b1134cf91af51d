"""Encodes each actor in a snapshot as its rank: its index in the snapshot's sorted list of actor names.

Actor numbers would not do: they differ between replicas, and equal states must have equal bytes.
"""

from array import array
from collections.abc import Sequence
from operator import gt
from sys import byteorder
from typing import Any

from gossamer.crdt.core.actors import ActorTable
from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.errors import InvalidBytes

# From this many dots on, ``_dots_in_bulk`` is quicker than a loop. It works only on a little-endian machine.
BULK_DOTS_MIN = 64 if byteorder == "little" else 1 << 62


class Ranks:
    """Converts actor numbers to ranks while one snapshot or digest is encoded."""

    __slots__ = ("names", "ranks")

    def __init__(self, table: ActorTable, indices: Sequence[int]) -> None:
        ordered = table.ordered(indices)
        self.names = [table.names[index] for index in ordered]  # by rank
        self.ranks = {index: rank for rank, index in enumerate(ordered)}  # by actor number

    def flat(self, dots: Sequence[Dot]) -> list[int]:
        """Encode dots as a flat list of sorted pairs: a rank and a sequence number."""
        pairs = sorted((self.ranks[dot & INDEX_MASK], dot >> INDEX_BITS) for dot in dots)
        return [field for pair in pairs for field in pair]


class Thaw:
    """Converts ranks to actor numbers while one snapshot is decoded. Its methods raise ``InvalidBytes``.

    Each dot must lie within the snapshot's clock. Otherwise the real operation with that dot could still be applied.
    """

    __slots__ = ("_counts", "_indices", "existing")

    def __init__(self, indices: Sequence[int], counts: Sequence[int], existing: Any = None) -> None:
        self._indices = indices  # actor numbers by rank
        self._counts = counts  # the snapshot's clock by rank
        # This document's object at the path that is being decoded, if any. What equals it need not be checked again.
        self.existing = existing

    def __len__(self) -> int:
        return len(self._indices)

    def index(self, rank: int) -> int:
        if not 0 <= rank < len(self._indices):
            raise InvalidBytes("malformed snapshot: reference to an actor that the snapshot does not list")
        return self._indices[rank]

    def dot(self, rank: int, seq: int) -> Dot:
        if not 0 <= rank < len(self._indices) or not 0 < seq <= self._counts[rank]:
            raise InvalidBytes("malformed snapshot: dot is not covered by the snapshot's vector clock")
        return seq << INDEX_BITS | self._indices[rank]

    def each(self, ranks: Sequence[int], seqs: Sequence[int]) -> list[Dot]:
        """Like ``dot``, for a column of ranks and one of sequence numbers."""
        indices = self._indices
        counts = self._counts
        if not ranks:
            return []
        if not (min(ranks) >= 0 and max(ranks) < len(indices)):
            raise InvalidBytes("malformed snapshot: reference to an actor that the snapshot does not list")
        if len(ranks) >= BULK_DOTS_MIN and len(indices) <= 256:
            rank_bytes = bytes(ranks)
            lowest_count = min(counts[rank] for rank in set(rank_bytes))
            if max(seqs) > lowest_count and any(map(gt, seqs, map(counts.__getitem__, ranks))):
                raise InvalidBytes("malformed snapshot: dot is not covered by the snapshot's vector clock")
            if min(seqs) <= 0:
                raise InvalidBytes("malformed snapshot: dot is not covered by the snapshot's vector clock")
            return _dots_in_bulk(rank_bytes, seqs, indices)
        dots = [
            seq << INDEX_BITS | indices[rank] for rank, seq in zip(ranks, seqs, strict=True) if 0 < seq <= counts[rank]
        ]
        if len(dots) < len(ranks):
            raise InvalidBytes("malformed snapshot: dot is not covered by the snapshot's vector clock")
        return dots

    def dots(self, flat: Sequence[int]) -> list[Dot]:
        """Decode a cell from the result of ``Ranks.flat``."""
        if len(flat) % 2:
            raise InvalidBytes("malformed snapshot: incomplete (actor, counter) pair")
        dots = [self.dot(flat[at], flat[at + 1]) for at in range(0, len(flat), 2)]
        if len({dot & INDEX_MASK for dot in dots}) < len(dots):
            raise InvalidBytes("malformed snapshot: cell has two dots from the same actor")
        return dots


def _dots_in_bulk(ranks: bytes, seqs: Sequence[int], indices: Sequence[int]) -> list[Dot]:
    """Compute ``seq << INDEX_BITS | indices[rank]`` for each pair, in a third of the time of a loop.

    It does one shift and one "or" on a long integer that has 64 bits for each dot.
    """
    low = bytearray(8 * len(ranks))
    for byte in range(3):  # an actor number has three bytes
        by_rank = bytes((index >> 8 * byte) & 255 for index in indices)
        low[byte::8] = ranks.translate(by_rank.ljust(256))
    number = int.from_bytes(array("Q", seqs).tobytes(), byteorder) << INDEX_BITS | int.from_bytes(low, "little")
    dots = array("Q")
    dots.frombytes(number.to_bytes(len(low), byteorder))
    return dots.tolist()
