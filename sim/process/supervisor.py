"""Decides when a program with ``restart=True`` starts again, and which of its errors still fail the run."""

import asyncio

from gossamer.sim.base.errors import SimError
from gossamer.sim.loop.unhandled import parts_of

FIRST_PAUSE_S = 0.1  # it doubles with each short run in a row
PAUSE_S_MAX = 10.0
STABLE_S = 10.0  # a process that has run for this long resets the pause
FAILURES_MAX = 30  # short runs in a row that fail while no fault is active, which take about four minutes
_ORDINARY = (Exception, BaseExceptionGroup, SystemExit, KeyboardInterrupt, GeneratorExit, asyncio.CancelledError)


class Supervisor:
    """The exponential backoff of one program."""

    def __init__(self) -> None:
        self._pause_s = FIRST_PAUSE_S
        self._failures = 0

    def on_end(self, ran_s: float, *, is_unexplained: bool) -> float:
        """Return the seconds until the next start. ``is_unexplained`` means a failure while no fault was active."""
        is_stable = ran_s >= STABLE_S
        pause_s = FIRST_PAUSE_S if is_stable else self._pause_s
        self._pause_s = min(2 * pause_s, PAUSE_S_MAX)
        self._failures = self._failures + 1 if is_unexplained and not is_stable else 0
        return pause_s

    @property
    def is_crash_loop(self) -> bool:
        return self._failures >= FAILURES_MAX


def is_verdict(error: BaseException) -> bool:
    """Whether the error comes from a check of the test or from the simulator, so that no restart may hide it."""
    return any(
        isinstance(part, AssertionError | SimError) or not isinstance(part, _ORDINARY) for part in parts_of(error)
    )
