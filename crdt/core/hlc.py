"""Hybrid logical clock (Kulkarni et al. 2014): order among concurrent writes that follows wall time where it can."""

from __future__ import annotations

from collections.abc import Callable

LOGICAL_BITS = 16
HLC_MAX = (1 << 63) - 1
AHEAD_MS_MAX = 60_000  # guess: a minute covers any clock somebody still looks after

# A weak write has a timestamp from the first minute of 1970, so that it loses to concurrent writes by the usual rule.
DEFAULT_STAMP = 0
EXPANDED_STAMP = 1  # of the entries of a dict that became a map
RESTORED_STAMP = (1 << 30) - 1  # of a default from an export; the last of its millisecond, so no clock reading is this
DEFAULT_STAMPS = frozenset({DEFAULT_STAMP, RESTORED_STAMP})
WEAK_STAMPS = DEFAULT_STAMPS | {EXPANDED_STAMP}
WEAK_STAMP_MAX = 1 << 32
CLOCK_SET_S = 1 << 30  # 2004: a clock that shows less was never set


class Hlc:
    """One int, ``ms << 16 | logical``; strictly rises with every ``tick``, whatever the wall clock does.

    It decides nothing about acceptance: a stamp further ahead of the wall clock than ``ahead_ms_max`` is not followed,
    and the write that carries it counts all the same. ``clock_ms=None``: logical time only, every stamp is followed.
    """

    __slots__ = ("_clock_ms", "ahead_ms_max", "now", "sure")

    def __init__(self, clock_ms: Callable[[], int] | None = None, *, ahead_ms_max: int = AHEAD_MS_MAX) -> None:
        self._clock_ms = clock_ms
        self.ahead_ms_max = ahead_ms_max
        self.now = 0  # the latest stamp made or followed
        # Stamps up to here are followed without another look at the wall clock: it was late enough when ``observe``
        # last read it. Setting it back does not undo what was followed. Without one half the range is left to run in.
        self.sure = HLC_MAX >> 1 if clock_ms is None else 0

    def tick(self) -> int:
        """A stamp above all made and followed so far."""
        stamp = self.now + 1
        if self._clock_ms is not None:
            wall = int(self._clock_ms()) << LOGICAL_BITS
            if wall > stamp:
                stamp = wall
        if stamp > HLC_MAX:
            raise OverflowError("the hybrid clock ran out of 63 bits")
        self.now = stamp
        return stamp

    def weak(self) -> int:
        """A timestamp for a weak write. It falls by one each second, so the earlier of two such writes wins."""
        seconds = 0 if self._clock_ms is None else int(self._clock_ms()) // 1000
        return WEAK_STAMP_MAX - seconds if CLOCK_SET_S < seconds < WEAK_STAMP_MAX else DEFAULT_STAMP

    def observe(self, stamp: int) -> int:
        """Follow another's ``stamp``. Returns by how many ms it is too far ahead to be followed, mostly 0."""
        if stamp <= self.now:
            return 0
        if stamp > self.sure:
            if self._clock_ms is None:
                return (stamp - self.now) >> LOGICAL_BITS
            ms = int(self._clock_ms())
            self.sure = ms + self.ahead_ms_max << LOGICAL_BITS
            ahead = (stamp >> LOGICAL_BITS) - ms
            if ahead > self.ahead_ms_max:
                return ahead
        self.now = stamp
        return 0
