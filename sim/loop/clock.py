"""The clocks of a simulated machine, which faults can shift or make drift from the world's time."""

EPOCH = 1_767_225_600 * 1_000_000_000  # the world begins on 2026-01-01, UTC
TICK_NS = 1000  # the smallest step that ``time.time`` and ``datetime`` can show


class WallClock:
    """``EPOCH`` plus the world's time, plus an offset, plus a drift in parts per million since it was set."""

    __slots__ = ("_drift_from", "drift_ppm", "offset", "reads_wrong")

    def __init__(self) -> None:
        self.offset = 0  # ns
        self.drift_ppm = 0
        self._drift_from = 0  # the world's time at which ``drift_ppm`` was set
        self.reads_wrong = 0  # reads that returned a wrong time; a clock fault counts these as its effects

    def read(self, mono: int) -> int:
        """Wall time in ns since 1970, at the world's time ``mono``. Never negative."""
        if not self.offset and not self.drift_ppm:
            return EPOCH + mono
        self.reads_wrong += 1
        return max(0, EPOCH + mono + self.offset + (mono - self._drift_from) * self.drift_ppm // 1_000_000)

    def error(self, mono: int) -> int:
        """Return the clock's error in ns at the world's time ``mono``. This does not count as a read."""
        return self.offset + (mono - self._drift_from) * self.drift_ppm // 1_000_000

    def drift(self, ppm: int, mono: int) -> None:
        """Run fast or slow by ``ppm`` from ``mono`` on. The drift so far becomes part of the offset."""
        self.offset += (mono - self._drift_from) * self.drift_ppm // 1_000_000
        self.drift_ppm = ppm
        self._drift_from = mono


class Readings:
    """Keeps the clocks of a host from showing the same time twice, although its code takes no time.

    A reading that would repeat the previous one of its clock is a tick later, and all clocks of the host follow it.
    They are then ahead of the world until its time catches up. Times are those of the world, in ns.
    """

    __slots__ = ("_latest", "_previous")

    def __init__(self) -> None:
        self._latest = 0
        self._previous: dict[str, int] = {}  # by clock

    def take(self, clock: str, now: int) -> int:
        """Read ``clock`` at the world's time ``now``. The result is at least a tick after its previous reading."""
        reading = self._previous.get(clock, -TICK_NS) + TICK_NS
        if reading < now:  # ``max`` would double the time of this call
            reading = now
        if reading < self._latest:
            reading = self._latest
        self._latest = self._previous[clock] = reading
        return reading

    def peek(self, now: int) -> int:
        """Return the host's time without advancing it.

        A sleep counts from here and not from the world's time, which may be behind. Otherwise a program could measure a
        shorter sleep than it has asked for.
        """
        return now if now > self._latest else self._latest
