"""The queue of tasks that wait for a node, by priority, and the agents that may take them."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from heapq import heapify, heappop, heappush
from typing import NamedTuple

from gossamer.mesh.extensions.tasks.journal.entries import Preference
from gossamer.mesh.extensions.tasks.journal.wire import Order

STALE_MAX = 256  # up to this number of removed tasks, rebuilding the heaps is not worth its cost


class Kind(NamedTuple):
    """What a task needs of an agent. Tasks of one kind can run on the same agents."""

    namespace: str
    name: str
    version: str | None  # None for any, and "" for the function without a version
    agent: str | None  # None for any
    preference: Preference | None = None
    is_takeover: bool = False  # it has had an owner, so an agent accepts it also during a rate limit

    @property
    def work(self) -> tuple[str, str]:
        """The name under which failures are counted."""
        return self.namespace, self.name

    @property
    def qualified_name(self) -> str:
        """The name as ``wire.Waiting`` has it."""
        return f"{self.agent}/{self.name}" if self.agent else self.name


class QueuedTask(NamedTuple):
    order: Order
    kind: Kind

    @property
    def key(self) -> str:
        """The key of its record."""
        return self.order.key


class Queue:
    """Orders tasks by priority, and then by age. Adding and removing cost O(log n).

    Each kind has a heap of its own, so that a task without an agent does not block the others.
    """

    def __init__(self) -> None:
        self._tasks: dict[str, QueuedTask] = {}  # by key
        # Removing from the middle of a heap costs O(n), so a removed task stays there until it comes to the top.
        self._heaps: dict[Kind, list[Order]] = {}
        self._stale = 0  # an upper bound on the number of those
        self.by_namespace: Counter[str] = Counter()

    def __len__(self) -> int:
        return len(self._tasks)

    def __contains__(self, key: str) -> bool:
        return key in self._tasks

    def add(self, kind: Kind, order: Order) -> None:
        """Add the task whose key is in ``order``, unless it waits already."""
        key = order.key
        if key not in self._tasks:
            self._tasks[key] = QueuedTask(order, kind)
            self.by_namespace[kind.namespace] += 1
            heappush(self._heaps.setdefault(kind, []), order)

    def discard(self, key: str) -> None:
        """Remove a task, if it waits."""
        task = self._tasks.pop(key, None)
        if task is None:
            return
        self.by_namespace[task.kind.namespace] -= 1
        self._stale += 1
        # Behind a task that never finds an agent, removed ones would pile up without a bound.
        if self._stale > STALE_MAX and self._stale > len(self._tasks):
            self._stale = 0
            for heap in self._heaps.values():
                heap[:] = [order for order in heap if order.key in self._tasks]
                heapify(heap)

    def firsts(self) -> Iterator[QueuedTask]:
        """Yield the first task of each kind."""
        for kind, heap in list(self._heaps.items()):
            while heap:
                task = self._tasks.get(heap[0].key)
                # The key alone is not enough: a removed task may have been added again, as another kind.
                if task is not None and task.kind == kind and task.order == heap[0]:
                    yield task
                    break
                heappop(heap)
            if not heap:
                del self._heaps[kind]

    def pop(self, fits: Callable[[Kind], bool]) -> QueuedTask | None:
        """Remove and return the first task whose kind ``fits``."""
        candidates = (task for task in self.firsts() if fits(task.kind))
        first = min(candidates, key=lambda task: task.order, default=None)
        if first is not None:
            self.discard(first.key)
        return first


class Candidates[A](Mapping[Kind, list[A]]):
    """The agents that take tasks now, by kind. A kind that none of them may run is missing.

    ``by_kind`` has the kinds of new tasks without a preference. ``functions`` has the ``Capability.function`` of all
    versions that an agent offers.
    """

    def __init__(self, by_kind: dict[Kind, list[A]], functions: Mapping[A, set[str]]) -> None:
        self._by_kind = by_kind
        self._functions = functions

    def __getitem__(self, kind: Kind) -> list[A]:
        preference = kind.preference
        if preference is None:
            return self._by_kind[kind._replace(is_takeover=False) if kind.is_takeover else kind]
        preferred = self._by_kind.get(Kind(kind.namespace, kind.name, kind.version, preference.agent))
        if preferred:
            return preferred
        others = self._by_kind[Kind(kind.namespace, kind.name, kind.version, None)]
        # A deploy may have renamed the agent, or moved the function too. Neither must strand the task.
        return [agent for agent in others if preference.function in self._functions[agent]] or others

    def __iter__(self) -> Iterator[Kind]:
        return iter(self._by_kind)

    def __len__(self) -> int:
        return len(self._by_kind)
