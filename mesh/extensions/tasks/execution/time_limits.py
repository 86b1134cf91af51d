"""The time limits of one attempt of a task: in all, and without progress."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from mesh.extensions.tasks.journal.errors import TookTooLong

ROUNDING_S = 1e-6  # a smaller rest counts as none, since a timer for it might not move the clock


class Deadline(NamedTuple):
    """When a limit is reached, in counted seconds, and the text of its error."""

    at: float
    reason: str


class TimeLimits:
    """Calls ``expired`` after ``timeout`` seconds in all, or ``stalled`` seconds after the last ``heartbeat``.

    Only the time between ``resume`` and ``pause`` counts. Without a limit ``expired`` is None, which saves a reference
    cycle.
    """

    def __init__(
        self, timeout: float | None, stalled: float | None, expired: Callable[[TookTooLong], object] | None
    ) -> None:
        self._timeout = timeout
        self._stalled = stalled
        self._expired = expired
        self._loop = asyncio.get_running_loop()
        self._used_s = 0.0  # up to the last ``pause``
        self._progress_at = 0.0  # in counted seconds
        self._resumed_at: float | None = None  # in loop time; None while it is paused
        self._timer: asyncio.TimerHandle | None = None

    def _counted_s(self) -> float:
        if self._resumed_at is None:
            return self._used_s
        return self._used_s + (self._loop.time() - self._resumed_at)

    def resume(self) -> None:
        if self._resumed_at is None and (self._timeout or self._stalled):
            self._resumed_at = self._loop.time()
            self._check()

    def pause(self) -> None:
        self._used_s = self._counted_s()
        self._resumed_at = None
        if self._timer is not None:
            self._timer.cancel()

    def heartbeat(self) -> None:
        """Note that the task has made progress. The timer stays, and finds the later deadline when it fires."""
        if self._stalled:
            self._progress_at = self._counted_s()

    def _check(self) -> None:
        deadlines = []
        if self._timeout:
            deadlines.append(Deadline(self._timeout, f"it ran longer than {self._timeout:g} s"))
        if self._stalled:
            reason = f"no sign of progress for {self._stalled:g} s"
            deadlines.append(Deadline(self._progress_at + self._stalled, reason))
        first = min(deadlines)
        left_s = first.at - self._counted_s()
        if left_s > ROUNDING_S:
            self._timer = self._loop.call_later(left_s, self._check)
        elif self._expired is not None:
            # A direct call could interrupt the attempt from inside ``resume``, in the middle of an operation.
            self._timer = self._loop.call_later(0.0, self._expired, TookTooLong(first.reason))
