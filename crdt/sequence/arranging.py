"""Finds the fewest moves that bring a list into another order, so that sorting it writes few operations."""

from bisect import bisect_left
from collections.abc import Iterator


def moves(order: list[int]) -> Iterator[tuple[int, int]]:
    """Yield the source and target index of each move. ``order`` lists the current indices in the wanted order.

    A longest increasing subsequence stays where it is. That takes O(n log n), and each move O(n).
    """
    unmoved = _longest_increasing(order)
    current = list(range(len(order)))
    for predecessor, element in zip([None, *order], order, strict=False):
        if element not in unmoved:
            source = current.index(element)
            del current[source]
            target = 0 if predecessor is None else current.index(predecessor) + 1
            current.insert(target, element)
            yield source, target


def _longest_increasing(numbers: list[int]) -> set[int]:
    """Return a longest increasing subsequence of distinct ``numbers``, by patience sorting (Schensted 1961)."""
    ends: list[int] = []  # for each length, the least number with which a subsequence of that length ends
    predecessors: dict[int, int | None] = {}
    for number in numbers:
        at = bisect_left(ends, number)
        predecessors[number] = ends[at - 1] if at else None
        ends[at : at + 1] = [number]
    subsequence: set[int] = set()
    last = ends[-1] if ends else None
    while last is not None:
        subsequence.add(last)
        last = predecessors[last]
    return subsequence
