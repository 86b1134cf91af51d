"""A hybrid logical clock (Kulkarni et al. 2014), whose timestamps decide which of two concurrent writes wins.

They follow wall time, so the later write usually wins. A wrong clock can change the winner, but all replicas still
choose the same one.
"""

from collections.abc import Callable

LOGICAL_BITS = 16
HLC_MAX = (1 << 63) - 1
FOLLOWED_MAX = HLC_MAX >> 1  # without a wall clock to compare with, so that a forged timestamp cannot cause an overflow
AHEAD_MS_MAX = 60_000  # guess: a clock that is synchronised at all is off by less than a minute

# A *weak* write is one that must lose to concurrent ordinary writes. It gets a timestamp from the first 66 seconds of
# 1970, so that the usual rule has this effect. The lowest one is that of a declared default.
DEFAULT_STAMP = 0
EXPANDED_STAMP = 1  # timestamp of the entries of a dict that became a map
# The timestamp of a default that was restored from an export. Its counter bits are all set, whereas those of a reading
# of the wall clock are zero.
RESTORED_STAMP = (1 << 30) - 1
DEFAULT_STAMPS = frozenset({DEFAULT_STAMP, RESTORED_STAMP})
WEAK_STAMPS = DEFAULT_STAMPS | {EXPANDED_STAMP}  # only the fixed ones, not those that ``Hlc.weak`` computes
WEAK_STAMP_MAX = 1 << 32  # all weak timestamps are below this
CLOCK_SET_S = 1 << 30  # 2004: a clock that shows less was never set


class Hlc:
    """Makes timestamps of the form ``ms << 16 | counter``, which rise strictly whatever the wall clock does.

    It advances to the timestamps of others, unless they are more than ``ahead_ms_max`` ahead of the wall clock. So one
    wrong clock cannot drag all others along. Such a write is still applied, since replicas would not agree on which to
    refuse. Without ``clock_ms`` it is a purely logical clock.
    """

    __slots__ = ("_clock_ms", "_ignored", "ahead_ms_max", "followed_max", "now")

    def __init__(self, clock_ms: Callable[[], int] | None = None, *, ahead_ms_max: int = AHEAD_MS_MAX) -> None:
        self._clock_ms = clock_ms
        self.ahead_ms_max = ahead_ms_max
        self.now = 0  # the latest stamp made or followed
        self._ignored = 0  # the latest stamp that was too far ahead to be followed
        # Timestamps up to this one are followed without reading the wall clock again.
        self.followed_max = FOLLOWED_MAX if clock_ms is None else 0

    def tick(self) -> int:
        """Return a timestamp above all that were made or followed so far."""
        stamp = self.now + 1
        if self._clock_ms is not None:
            wall = int(self._clock_ms()) << LOGICAL_BITS
            if wall > stamp:
                stamp = wall
        if stamp > HLC_MAX:
            raise OverflowError("hybrid logical clock overflowed 63 bits")
        self.now = stamp
        return stamp

    def weak(self) -> int:
        """Return a timestamp for a weak write, such as that of ``setdefault``.

        It falls by one each second, so the earlier of two such writes wins. If the wall clock is missing or was never
        set, it is ``DEFAULT_STAMP``.
        """
        seconds = 0 if self._clock_ms is None else int(self._clock_ms()) // 1000
        return WEAK_STAMP_MAX - seconds if CLOCK_SET_S < seconds < WEAK_STAMP_MAX else DEFAULT_STAMP

    def observe(self, stamp: int) -> int:
        """Advance to a remote timestamp and return 0. If it is too far ahead, return its lead in ms instead."""
        if stamp <= self.now:
            return 0
        if stamp > self.followed_max:
            if self._clock_ms is None:
                return (stamp - self.now) >> LOGICAL_BITS
            ms = int(self._clock_ms())
            self.followed_max = (ms + self.ahead_ms_max) << LOGICAL_BITS
            ahead = (stamp >> LOGICAL_BITS) - ms
            if ahead > self.ahead_ms_max:
                if self._ignored < stamp <= FOLLOWED_MAX:
                    self._ignored = stamp
                return ahead
        self.now = stamp
        return 0

    def follow_ignored(self) -> None:
        """Advance to the timestamps that ``observe`` has found too far ahead. Call it if the wall clock is unset."""
        self.now = max(self.now, self._ignored)
