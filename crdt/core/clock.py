"""Dots identify operations, and vector clocks summarise which of them a replica has applied.

A *dot* is an actor and a sequence number. A document holds very many, so each is one int: ``seq << INDEX_BITS | actor
number``. Dots of one actor compare like their sequence numbers. Never order the dots of different actors, since actor
numbers differ between replicas.
"""

from collections.abc import ItemsView, Iterator, Mapping
from typing import Any, TypeAlias

Dot: TypeAlias = int

INDEX_BITS = 20
INDEX_MASK = (1 << INDEX_BITS) - 1
ONE = 1 << INDEX_BITS  # added to a dot, it gives the same actor's next one
SEQ_MAX = (1 << 42) - 1  # also the limit in the header of a frame
ACTORS_MAX = 1 << INDEX_BITS


class VectorClock(Mapping[str, int]):
    """An immutable mapping from each actor to the number of its operations that were seen. A missing actor counts as 0.

    Clocks are partially ordered: ``a <= b`` means that ``b`` dominates ``a``. See Mattern 1989 and Fidge 1988.
    """

    __slots__ = ("_counts", "_hash")

    def __init__(self, counts: Mapping[str, int] | None = None) -> None:
        kept: dict[str, int] = {}
        for actor, count in (counts or {}).items():
            if not isinstance(actor, str) or type(count) is not int or not 0 <= count <= SEQ_MAX:
                raise ValueError(f"a vector clock must map actors to operation counts, got {actor!r}: {count!r}")
            if count:
                kept[actor] = count
        self._counts = kept
        self._hash: int | None = None

    def __getitem__(self, actor: str) -> int:
        return self._counts[actor]

    def get(self, actor: str, default: Any = 0) -> Any:
        """Return the count of ``actor``, or ``default`` if none of its operations were seen."""
        return self._counts.get(actor, default)

    def items(self) -> ItemsView[str, int]:
        """Return the pairs of actor and count."""
        return self._counts.items()

    def __iter__(self) -> Iterator[str]:
        return iter(self._counts)

    def __len__(self) -> int:
        return len(self._counts)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, VectorClock):
            return self._counts == other._counts
        if isinstance(other, Mapping):
            return self._counts == {actor: count for actor, count in other.items() if count}
        return NotImplemented

    def __hash__(self) -> int:
        if self._hash is None:
            self._hash = hash(frozenset(self._counts.items()))
        return self._hash

    def dominates(self, other: Mapping[str, int]) -> bool:
        """Whether this clock includes every operation that ``other`` includes."""
        mine = self._counts
        return all(mine.get(actor, 0) >= count for actor, count in other.items())

    def __ge__(self, other: Mapping[str, int]) -> bool:
        return self.dominates(other)

    def __le__(self, other: Mapping[str, int]) -> bool:
        return all(other.get(actor, 0) >= count for actor, count in self._counts.items())

    def __gt__(self, other: Mapping[str, int]) -> bool:
        return self.dominates(other) and self != other

    def __lt__(self, other: Mapping[str, int]) -> bool:
        return self <= other and self != other

    def is_concurrent(self, other: Mapping[str, int]) -> bool:
        """Whether each of the two clocks includes an operation that the other lacks."""
        return not self.dominates(other) and not self <= other

    def join(self, other: Mapping[str, int]) -> VectorClock:
        """Return the smallest clock that dominates both: it has the larger count for each actor."""
        counts = dict(self._counts)
        for actor, count in other.items():
            if count > counts.get(actor, 0):
                counts[actor] = count
        return VectorClock(counts)

    def __repr__(self) -> str:
        return f"VectorClock({dict(sorted(self._counts.items()))})"
