"""Checks a counter: an acknowledged addition counts exactly once, and one with an unknown outcome at most once.

Source  Maelstrom's pn-counter checker (Kingsbury).
"""

from collections.abc import Iterable

from gossamer.sim.base.verdict import Violated

SUMS_MAX = 4096  # beyond this number of possible sums, only their range is kept


class Tally:
    """The set of values that a counter may have in the end."""

    def __init__(self) -> None:
        self._sums: set[int] | range = {0}

    def add(self, delta: int) -> None:
        """Record an addition that was acknowledged."""
        sums = self._sums
        if isinstance(sums, range):
            self._sums = range(sums.start + delta, sums.stop + delta)
        else:
            self._sums = {total + delta for total in sums}

    def maybe(self, delta: int) -> None:
        """Record an addition whose outcome is unknown."""
        sums = self._sums
        if not isinstance(sums, range):
            sums = sums | {total + delta for total in sums}
            self._sums = sums if len(sums) <= SUMS_MAX else range(min(sums), max(sums) + 1)
        elif delta < 0:
            self._sums = range(sums.start + delta, sums.stop)
        else:
            self._sums = range(sums.start, sums.stop + delta)

    def __contains__(self, value: int) -> bool:
        return value in self._sums

    def demand(self, values: Iterable[int]) -> None:
        """Raise ``Violated`` unless each of ``values`` is possible."""
        for value in values:
            if value not in self._sums:
                count = "" if isinstance(self._sums, range) else f" ({len(self._sums)} sums)"
                raise Violated(f"a counter shows {value}; expected {min(self._sums)} to {max(self._sums)}{count}")
