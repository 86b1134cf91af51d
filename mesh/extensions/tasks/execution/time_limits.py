"""Enforces the two time limits of an attempt: ``timeout`` for the total, and ``stalled`` for time without progress."""

import asyncio
from collections.abc import Callable, Iterable
from math import inf
from typing import NamedTuple

from gossamer.mesh.extensions.tasks.journal.errors import TookTooLong

ROUNDING_S = 1e-6  # a smaller rest counts as none, since a timer for it might not move the clock
EXCUSED_MAX_S = 3600.0  # per attempt, so that a step that asks full providers for ever still times out
ROUND_TRIP_S = 0.2  # guess: between two pauses of one call, in which it asks the providers again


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
        self._pause_ends: dict[str, float] = {}  # by step, in loop time; see ``excuse``
        self._excused_until = 0.0
        self._excused_s = 0.0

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

    def excuse(self, step: str, seconds: float, computing: Iterable[str]) -> None:
        """Do not count the next ``seconds``, in which ``step`` waits for a provider, if all of ``computing`` do so."""
        if self._resumed_at is None:
            return
        now = self._loop.time()
        self._pause_ends[step] = now + seconds
        # Pauses that overlap count once.
        gain_s = min(now + seconds - max(now, self._excused_until), EXCUSED_MAX_S - self._excused_s)
        if gain_s > 0 and all(self._pause_ends.get(name, -inf) + ROUND_TRIP_S > now for name in computing):
            self._excused_until = now + seconds
            self._excused_s += gain_s
            self._used_s -= gain_s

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
