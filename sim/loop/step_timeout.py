"""Ends a callback that runs for too long, since virtual time stands still meanwhile."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable
from types import FrameType

from sim.base.errors import NotSimulated

STEP_CPU_S = 5.0  # of this machine's time; a step takes a millisecond. It ends after once to twice as long
SOONER = 10  # times, once a step was ended: who makes a failing run small tells it hundreds of times


class Patience:
    """``steps`` counts those of the world that runs; ``None`` while none does."""

    def __init__(self, steps: Callable[[], int | None]) -> None:
        self._steps = steps
        self._had_enough = False
        self._before: int | None = None
        self._set: bool = False

    def begin(self, *, repeats_failure: bool) -> None:
        """Look at the steps from now on, if this thread may: a system's timer tells the main one."""
        is_free = hasattr(signal, "setitimer") and threading.current_thread() is threading.main_thread()
        if is_free and signal.getsignal(signal.SIGVTALRM) is signal.SIG_DFL:
            self._set = True
            signal.signal(signal.SIGVTALRM, self._look)
            every = STEP_CPU_S / SOONER if self._had_enough and repeats_failure else STEP_CPU_S
            signal.setitimer(signal.ITIMER_VIRTUAL, every, every)

    def end(self) -> None:
        if self._set:
            self._set = False
            signal.setitimer(signal.ITIMER_VIRTUAL, 0.0)
            signal.signal(signal.SIGVTALRM, signal.SIG_DFL)

    def _look(self, number: int, frame: FrameType | None) -> None:
        steps, before = self._steps(), self._before
        self._before = steps
        if steps is not None and steps == before:
            self._had_enough = True
            raise NotSimulated(
                "a step goes on and on, and the world's time stands still until it awaits something: a loop that waits "
                "for a time, or tries again at once, needs `await asyncio.sleep`"
            )
