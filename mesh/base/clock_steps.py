"""Records the jumps of the wall clock, so that setting the clock does not shorten or lengthen a stored timeout.

Deadlines are stored as wall times, since they must survive a restart. A step is a change of the wall clock's offset
from the uptime, which counts a suspend too. The readings between two steps are a period. A duration that began in an
earlier period is shifted by the steps since then.
"""

from msgspec import Struct

STEP_MS = 2000  # a smaller change is drift, or the delay of a message
PERIODS_MAX = 16  # of this run, and of all earlier runs; the oldest are forgotten
PINS_MAX = 1024  # further durations are not pinned, and may end late
UNSET_BEFORE_MS = 1_577_836_800_000  # 2020; machines without a hardware clock start in 1970, 2000 or their year of make


def is_unset(wall_ms: int) -> bool:
    """Whether no clock that was ever set can show this time."""
    return wall_ms < UNSET_BEFORE_MS


class Period(Struct, array_like=True):
    """The clock showed the times from ``first_ms`` to ``last_ms``, and was set forward by ``shift_ms`` since."""

    first_ms: int
    last_ms: int
    shift_ms: int = 0


class ClockHistory(Struct, array_like=True):
    """The clock's history as it is stored on disk, for use after a restart.

    A machine may show the same wrong times after each boot, and a long duration would then begin anew each time. So
    ``pins`` has the shifts that were already found, by the names of their durations.
    """

    eras: list[Period] = []
    pins: dict[str, int] = {}
    was_wrong: bool = False  # at the last comparison with other members


class ClockSteps:
    """Detects and records the steps of one clock. ``is_changed`` is set when ``history`` should be stored again."""

    def __init__(self, wall_ms: int, uptime_ms: int, earlier_runs: ClockHistory) -> None:
        self._earlier_runs = earlier_runs
        self._former: list[Period] = []  # the periods of this run that have ended
        self._pins: dict[str, int] = {}  # the shifts that were found since the last step
        self._current = Period(wall_ms, wall_ms)
        self._offset_ms = wall_ms - uptime_ms  # a jump of this difference is a step
        self.was_wrong = earlier_runs.was_wrong
        self.is_changed = False

    def note_comparison(self, *, is_wrong: bool) -> None:
        """Note whether the clocks of other members have outvoted this machine's."""
        self.is_changed |= is_wrong != self.was_wrong
        self.was_wrong = is_wrong

    def observe(self, wall_ms: int, uptime_ms: int, unseen_ms: int = 0) -> None:
        """Record a reading of both clocks, and begin a new period if the wall clock was set.

        The period is extended to ``unseen_ms`` before the reading. That is for a clock shared with other members,
        which may have used it before this node started.
        """
        step_ms = wall_ms - uptime_ms - self._offset_ms
        self._offset_ms += step_ms
        if abs(step_ms) > STEP_MS:
            self._begin_period(wall_ms, step_ms)
        self._current.first_ms = min(self._current.first_ms, wall_ms - unseen_ms)
        self._current.last_ms = wall_ms

    def _begin_period(self, wall_ms: int, step_ms: int) -> None:
        self._current.last_ms = wall_ms - step_ms
        periods = [*self._former, self._current]
        for period in periods:
            period.shift_ms += step_ms
        # A clock that jumps back to an earlier offset resumes that period. Otherwise one that keeps jumping would
        # fill the list, and displace all other periods.
        resumed = [period.first_ms for period in periods if abs(period.shift_ms) <= STEP_MS]
        self._former = [period for period in periods if abs(period.shift_ms) > STEP_MS][-PERIODS_MAX:]
        self._current = Period(min(resumed, default=wall_ms), wall_ms)
        self._pins.clear()
        self.is_changed = True

    def shift_ms(self, began_ms: int, name: str = "") -> int:
        """Return by how much the clock was set forward since it showed ``began_ms``. It is negative if it was set back.

        A ``began_ms`` of 0 stands for an unknown start, which is not shifted. Pass a ``name`` if the caller never
        corrects its stored times. A forward shift is then pinned: it stays the same after a restart.
        """
        if not began_ms or not (self._former or self._earlier_runs.eras):
            return 0
        # No duration has begun in the future.
        shift_max_ms = self._current.last_ms + STEP_MS - began_ms
        pin = f"{name}/{began_ms}"
        pinned_ms = self._earlier_runs.pins.get(pin)
        if pinned_ms is not None and pinned_ms <= shift_max_ms:
            return pinned_ms
        periods = (*self._earlier_runs.eras, *self._former)
        shifts = [0, *(period.shift_ms for period in periods if _may_have_shown(period, began_ms))]
        # A clock may show the same time in several periods. The largest shift gives the latest deadline, the safe
        # choice: a duration that has ended too early cannot be resumed.
        shift_ms = max((shift for shift in shifts if shift <= shift_max_ms), default=0)
        if name and shift_ms > 0 and pin not in self._pins and len(self._pins) < PINS_MAX:
            self._pins[pin] = shift_ms
            self.is_changed = True
        return shift_ms

    def history(self) -> ClockHistory:
        """Return the history to store for the next start."""
        periods = [*self._earlier_runs.eras, *self._former]
        pins = [*self._earlier_runs.pins.items(), *self._pins.items()]
        return ClockHistory(periods[-PERIODS_MAX:], dict(pins[-PINS_MAX:]), self.was_wrong)


def _may_have_shown(period: Period, wall_ms: int) -> bool:
    # An unset clock was just as wrong before the node started.
    is_after_first = wall_ms >= period.first_ms - STEP_MS or is_unset(period.first_ms)
    return is_after_first and wall_ms <= period.last_ms + STEP_MS
