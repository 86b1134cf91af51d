"""The queue of tasks that wait for a node, by priority."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from heapq import heapify, heappop, heappush

from mesh.work.tasks.journal.wire import Order

STALE_MAX = 256

# Namespace, name, version, and the agent that it is for.
Kind = tuple[str, str, str | None, str | None]


class Queue:
    """Priority first, then age. Adding and removing cost O(log n)."""

    def __init__(self) -> None:
        self._heaps: dict[Kind, list[Order]] = {}
        self._kinds: dict[str, tuple[Kind, Order]] = {}  # by id: what is really there
        self._stale = 0  # removed ones that are still in a heap, at most
        self.by_namespace: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._kinds)

    def __contains__(self, id: str) -> bool:
        return id in self._kinds

    def add(self, kind: Kind, order: Order) -> None:
        """Let a task wait; ``order`` ends with its id."""
        if order[2] not in self._kinds:
            self._kinds[order[2]] = kind, order
            self.by_namespace[kind[0]] += 1
            heappush(self._heaps.setdefault(kind, []), order)

    def discard(self, id: str) -> None:
        """It waits no more."""
        if (found := self._kinds.pop(id, None)) is None:
            return
        self.by_namespace[found[0][0]] -= 1
        self._stale += 1
        if self._stale > STALE_MAX and self._stale > len(self._kinds):
            self._stale = 0
            for heap in self._heaps.values():
                heap[:] = [each for each in heap if each[2] in self._kinds]
                heapify(heap)

    def kinds(self) -> Iterator[tuple[Order, Kind]]:
        """The first of each kind."""
        for kind, heap in list(self._heaps.items()):
            while heap and self._kinds.get(heap[0][2]) != (kind, heap[0]):
                heappop(heap)
            if heap:
                yield heap[0], kind
            else:
                del self._heaps[kind]

    def pop(self, fits: Callable[[Kind], bool]) -> tuple[Order, Kind] | None:
        """Take out the first one of a kind that ``fits``."""
        found = min((each for each in self.kinds() if fits(each[1])), default=None, key=lambda each: each[0])
        if found is not None:
            self.discard(found[0][2])
        return found
