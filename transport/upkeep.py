"""Marks periodic timers as upkeep: probes, heartbeats and polls, which change nothing while a mesh is idle.

A mark has no effect on a real machine. The simulator skips idle time by postponing marked timers (``sim/idle.py``), and
stops for each timer without a mark. So a missing mark only makes a simulation slow, while a wrong one makes work late.
"""

from collections.abc import Callable, Iterable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, Self

from gossamer.transport.base import Env


def never() -> float:
    """The ``due_in`` of upkeep that waits for no deadline."""
    return inf


def next_of(seconds_left: Iterable[float]) -> float:
    """Return the seconds until the first of some deadlines, without those that have passed."""
    return min((seconds for seconds in seconds_left if seconds >= 0), default=inf)


class UpkeepCall(partial[None]):
    """Marks one timer by its callback: ``env.call_at(when, UpkeepCall(self._tick))``."""

    due_in: Callable[[], float] = staticmethod(never)

    def until(self, due_in: Callable[[], float]) -> Self:
        """Set the function that returns the seconds until this poll will find work."""
        self.due_in = due_in
        return self


@dataclass(slots=True, eq=False)
class Upkeep:
    """Marks the asyncio timers that are set inside a ``with`` block, until the block ends. Blocks do not nest.

    - ``due_in`` returns the seconds until a poll will find work. Only the simulator calls it.
    - ``lease`` is the id of the lease that is renewed after this wait.
    - ``handler`` is a task that answers a long poll. Its time limit is marked too, although that was set earlier.
    """

    due_in: Callable[[], float] = never
    lease: int | None = None
    handler: Any = None
    is_open: bool = True

    def __enter__(self) -> None:
        CURRENT.set(self)

    def __exit__(self, *_: object) -> None:
        # Resetting the variable would leave the mark in tasks that were started inside the block.
        self.is_open = False


CURRENT: ContextVar[Upkeep | None] = ContextVar("gossamer_upkeep", default=None)


def skipped_ns(env: Env) -> int:
    """Return the idle time that a simulator has skipped so far. No heartbeat was sent in it, and none was missed."""
    return getattr(env, "skipped_ns", 0)
