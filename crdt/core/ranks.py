"""Encodes actors in a snapshot as ranks in its sorted list of names."""

from __future__ import annotations

from array import array
from collections.abc import Sequence
from operator import gt
from sys import byteorder
from typing import Any

from crdt.core.actors import ActorTable
from crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from crdt.core.errors import InvalidBytes

LANES_MIN = 64 if byteorder == "little" else 1 << 62  # dots from which on it pays to make them all at once


class Ranks:
    """Actor numbers as they are written in one snapshot or digest: ranks in the order of the names' bytes."""

    __slots__ = ("_table", "names", "ranks")

    def __init__(self, table: ActorTable, indices: Sequence[int]) -> None:
        ordered = table.ordered(indices)
        self.names = [table.names[index] for index in ordered]
        self.ranks = {index: rank for rank, index in enumerate(ordered)}

    def flat(self, dots: Sequence[Dot]) -> list[int]:
        """Dots as rank, seq, rank, seq, … in canonical order."""
        ranks = self.ranks
        return [each for pair in sorted((ranks[d & INDEX_MASK], d >> INDEX_BITS) for d in dots) for each in pair]


class Thaw:
    """Ranks of one snapshot back into numbers of this document, each checked against the snapshot's clock.

    ``here`` is the object of this document that is where the one is that is being read, if there is one: what it holds
    was checked before.
    """

    __slots__ = ("_counts", "_indices", "existing")

    def __init__(self, indices: Sequence[int], counts: Sequence[int], here: Any = None) -> None:
        self._indices, self._counts, self.existing = indices, counts, here

    def __len__(self) -> int:
        return len(self._indices)

    def index(self, rank: int) -> int:
        if not 0 <= rank < len(self._indices):
            raise InvalidBytes("an actor the snapshot does not name")
        return self._indices[rank]

    def dot(self, rank: int, seq: int) -> Dot:
        if not 0 <= rank < len(self._indices) or not 0 < seq <= self._counts[rank]:
            raise InvalidBytes("a dot outside the snapshot's clock")
        return seq << INDEX_BITS | self._indices[rank]

    def each(self, ranks: Sequence[int], seqs: Sequence[int]) -> list[Dot]:
        """The dots of two columns."""
        indices, counts = self._indices, self._counts
        if not ranks:
            return []
        if not (min(ranks) >= 0 and max(ranks) < len(indices)):
            raise InvalidBytes("an actor the snapshot does not name")
        if len(ranks) >= LANES_MIN and len(indices) <= 256:
            narrow, top = bytes(ranks), max(seqs)
            if top > min(counts[rank] for rank in {*narrow}) and any(map(gt, seqs, map(counts.__getitem__, ranks))):
                raise InvalidBytes("a dot outside the snapshot's clock")
            if min(seqs) <= 0:
                raise InvalidBytes("a dot outside the snapshot's clock")
            return _dots(narrow, seqs, indices)
        dots = [
            seq << INDEX_BITS | indices[rank]
            for rank, seq in zip(ranks, seqs, strict=True)
            if 0 < seq <= counts[rank]
        ]  # fmt: skip
        if len(dots) < len(ranks):
            raise InvalidBytes("a dot outside the snapshot's clock")
        return dots

    def dots(self, flat: Sequence[int]) -> list[Dot]:
        if len(flat) % 2:
            raise InvalidBytes("half a dot")
        dots = [self.dot(flat[at], flat[at + 1]) for at in range(0, len(flat), 2)]
        if len({dot & INDEX_MASK for dot in dots}) < len(dots):
            raise InvalidBytes("two dots of one actor in one cell")
        return dots


def _dots(ranks: bytes, seqs: Sequence[int], indices: Sequence[int]) -> list[Dot]:
    """``seq << INDEX_BITS | indices[rank]`` of each, by arithmetic on one number that holds them all in 64 bits each:
    a third of the time that a loop takes."""
    low = bytearray(8 * len(ranks))
    for place in range(3):  # the bytes of an index
        low[place::8] = ranks.translate(bytes(index >> 8 * place & 255 for index in indices).ljust(256))
    number = int.from_bytes(array("Q", seqs).tobytes(), byteorder) << INDEX_BITS | int.from_bytes(low, "little")
    dots = array("Q")
    dots.frombytes(number.to_bytes(len(low), byteorder))
    return dots.tolist()
