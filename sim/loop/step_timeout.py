"""Ends a callback that runs for too long, since virtual time stands still meanwhile."""

from __future__ import annotations

from collections.abc import Callable

from mesh.transport.system.cpu_timer import start_cpu_timer
from sim.base.errors import NotSimulated

STEP_CPU_S = 5.0  # of this machine's time; a step takes a millisecond. It ends after once to twice as long
SOONER = 10  # times, once a step was ended: who makes a failing run small tells it hundreds of times


class Patience:
    """``steps`` counts those of the world that runs; ``None`` while none does."""

    def __init__(self, steps: Callable[[], int | None]) -> None:
        self._steps = steps
        self._had_enough = False
        self._before: int | None = None
        self.end: Callable[[], None] = lambda: None

    def begin(self, *, repeats_failure: bool) -> None:
        """Look at the steps until ``end``, if this is the main thread."""
        every = STEP_CPU_S / SOONER if self._had_enough and repeats_failure else STEP_CPU_S
        self.end = start_cpu_timer(every, self._look)

    def _look(self) -> None:
        steps, before = self._steps(), self._before
        self._before = steps
        if steps is not None and steps == before:
            self._had_enough = True
            raise NotSimulated(
                "a step goes on and on, and the world's time stands still until it awaits something: a loop that waits "
                "for a time, or tries again at once, needs `await asyncio.sleep`"
            )
