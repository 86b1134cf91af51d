"""A watchdog that interrupts a callback which uses too much CPU time, since virtual time stands still meanwhile."""

from collections.abc import Callable

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.base.forks import repeat_in_parent
from gossamer.transport.system.cpu_timer import start_cpu_timer

STEP_CPU_S = 5.0  # CPU seconds between two checks; a usual step takes a millisecond
REPLAY_SPEEDUP = 10  # shrinking repeats a stuck run hundreds of times, so those runs are checked this much more often


class StepTimeout:
    """Raises ``NotSimulated`` if no step begins between two checks. ``steps`` returns None while no world runs."""

    _has_fired = False

    def __init__(self, steps: Callable[[], int | None]) -> None:
        self._steps = steps
        self._before: int | None = None  # the result of ``steps`` at the last check
        self.end: Callable[[], None] = lambda: None  # stops the timer; set by ``begin``

    def begin(self, *, repeats_failure: bool) -> None:
        """Start the checks, if this is the main thread. They continue until ``end``.

        ``repeats_failure`` is true if the world replays a run that has failed.
        """
        every = STEP_CPU_S / REPLAY_SPEEDUP if self._has_fired and repeats_failure else STEP_CPU_S
        self.end = start_cpu_timer(every, self._check)

    @classmethod
    def _note_firing(cls) -> None:
        cls._has_fired = True

    def _check(self) -> None:
        steps = self._steps()
        before = self._before
        self._before = steps
        if steps is not None and steps == before:
            self._note_firing()
            repeat_in_parent(self._note_firing)
            raise NotSimulated(
                "a step is blocking the event loop, so simulated time cannot advance: a loop that polls the clock or "
                "retries at once needs `await asyncio.sleep`"
            )
