"""Checks that the directory of agents is accurate, that no call runs twice, and that no quota is exceeded."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from gossamer.sim.base.verdict import Violated


def is_directory_right(world: Any) -> bool:
    """Whether every member lists exactly the agents of the responsive members as callable."""
    members = [member for member in world.nodes if member.is_member]
    names = {member.name for member in members}
    return all({agent.node.name for agent in member.node.agents() if agent.is_callable} == names for member in members)


class AtMostOnce:
    """Checks that each named call runs at most once, and is answered at most once and only if it ran."""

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


class QuotaChecker:
    """Checks that all nodes together take at most ``limit`` units, in total or in any ``per`` seconds."""

    def __init__(self, world: Any, limit: int, per: float | None = None) -> None:
        self._world = world
        self.limit = limit
        self._per = per
        self._taken: deque[float] = deque()  # when each unit that still counts was taken
        self.total = 0
        self.held: Counter[str] = Counter()  # by process, since its end frees them

    def take(self) -> None:
        """Record that one unit was taken now."""
        self.total += 1
        self._taken.append(self._world.now)
        while self._per is not None and self._taken[0] <= self._world.now - self._per:
            self._taken.popleft()
        if len(self._taken) > self.limit:
            within = "" if self._per is None else f" in {self._per:g} s"
            raise Violated(f"quota exceeded: {len(self._taken)} units of {self.limit} were taken{within}")

    @contextmanager
    def holding(self, process: str) -> Iterator[None]:
        """Record that ``process`` holds one unit during this block."""
        self.held[process] += 1
        self.total += 1
        if sum(self.held.values()) > self.limit:
            raise Violated(f"held units {dict(self.held)} exceed the limit of {self.limit}")
        try:
            yield
        finally:
            self.held[process] -= 1
