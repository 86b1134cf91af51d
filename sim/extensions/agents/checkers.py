"""What must hold of agents: all nodes list those that are there, no call is answered twice, no quota is exceeded."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sim.base.verdict import Violated


def is_directory_right(world: Any) -> bool:
    """Whether every node lists the agents of all nodes that answer, and of no others, as ready for calls."""
    here = [each for each in world.nodes if each.is_member]
    names = {each.name for each in here}
    return all({found.node.name for found in each.node.agents() if found.is_callable} == names for each in here)


class Once:
    """Calls by name: each runs at most once, and is answered at most once, by a run."""

    def __init__(self) -> None:
        self.runs: Counter[str] = Counter()
        self.answers: Counter[str] = Counter()

    def ran(self, call: str) -> None:
        self.runs[call] += 1
        if self.runs[call] > 1:
            raise Violated(f"the call {call} ran twice, and must not be repeated")

    def answered(self, call: str) -> None:
        self.answers[call] += 1
        if self.answers[call] > 1 or not self.runs[call]:
            raise Violated(f"the call {call} was answered {self.answers[call]} times, and ran {self.runs[call]} times")


class Spent:
    """What all nodes together took of one quota of ``limit`` units: in any ``per`` seconds, or ever."""

    def __init__(self, world: Any, limit: int, per: float | None = None) -> None:
        self._world, self.limit, self._per = world, limit, per
        self._taken: deque[float] = deque()
        self.total = 0
        self.held: Counter[str] = Counter()  # by the process that holds them: they end with it

    def take(self) -> None:
        """One unit was taken just now."""
        self.total += 1
        self._taken.append(self._world.now)
        while self._per is not None and self._taken[0] <= self._world.now - self._per:
            self._taken.popleft()
        if len(self._taken) > self.limit:
            within = "" if self._per is None else f" in {self._per:g} s"
            raise Violated(f"{len(self._taken)} units of {self.limit} were taken{within}")

    @contextmanager
    def holding(self, process: str) -> Iterator[None]:
        """One unit is held for the block, on a process that may end meanwhile."""
        self.held[process] += 1
        self.total += 1
        if sum(self.held.values()) > self.limit:
            raise Violated(f"{dict(self.held)} are held of {self.limit}")
        try:
            yield
        finally:
            self.held[process] -= 1
