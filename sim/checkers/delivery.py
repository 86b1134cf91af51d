"""Checks that every element added to a set reaches all nodes, and measures how long that takes.

An element is lost if it is missing at the end although it was acknowledged, or seen on another node. It is invented
if it appears but was never added. Its stable latency is the time from its acknowledgement to the last read that
lacked it.

Source: Jepsen's set-full checker (Kingsbury), which Maelstrom uses for its broadcast and g-set workloads.
"""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from gossamer.sim.base.verdict import Violated

QUANTILES = (0.5, 0.95, 0.99, 1.0)


@dataclass(frozen=True, slots=True)
class Delivered:
    """The result of ``SetFull.judge``. ``lost`` and ``invented`` are sorted."""

    attempted: int
    acknowledged: int
    lost: tuple[str, ...]
    invented: tuple[str, ...]
    stable_s: dict[float, float]  # stable latency by quantile; empty if nothing was acknowledged

    def latencies(self) -> str:
        """Describe the stable latencies in one line."""
        if not self.stable_s:
            return "nothing was acknowledged"
        median, p95, p99, slowest = (self.stable_s[quantile] for quantile in QUANTILES)
        return f"everywhere after {median:.2f} s (half), {p95:.2f} s (95 %), {p99:.2f} s (99 %), {slowest:.2f} s (all)"

    def demand(self, stable_within_s: float | None = None) -> None:
        """Raise ``Violated`` if an element was lost or invented, or took longer than ``stable_within_s``."""
        if self.lost or self.invented:
            raise Violated(f"lost {list(self.lost[:5])} ({len(self.lost)}), invented {list(self.invented[:5])}")
        slowest = self.stable_s.get(1.0, 0.0)
        if stable_within_s is not None and slowest > stable_within_s:
            raise Violated(f"an element took {slowest:.3f} s to reach all nodes; the limit is {stable_within_s:g} s")


class SetFull:
    """Records additions, acknowledgements and reads, with their times in seconds. Call ``judge`` at the end."""

    def __init__(self) -> None:
        self._added: dict[str, float] = {}
        self._acknowledged: dict[str, float] = {}
        self._lacked: dict[str, float] = {}  # by element: the time of the last read that lacked it

    def add(self, element: str, at: float) -> None:
        self._added[element] = at

    def acknowledge(self, element: str, at: float) -> None:
        self._acknowledged.setdefault(element, at)

    def read(self, views: Collection[Iterable[str]], at: float) -> None:
        """Record what each responsive node showed at the time ``at``."""
        everywhere = frozenset.intersection(*map(frozenset, views)) if views else frozenset()
        self._lacked.update(dict.fromkeys(self._acknowledged.keys() - everywhere, at))

    def judge(self, final: Iterable[str], *, seen: Collection[str] = (), excused: Collection[str] = ()) -> Delivered:
        """Compare the final content of the set with the record.

        The elements in ``seen`` must be there even if they were not acknowledged. Those in ``excused`` may be missing.
        """
        last = set(final)
        due = [
            element
            for element in self._added
            if (element in self._acknowledged or element in seen) and element not in excused
        ]
        took = sorted(
            max(0.0, self._lacked.get(element, acknowledged) - acknowledged)
            for element, acknowledged in self._acknowledged.items()
            if element in last
        )
        return Delivered(
            len(self._added),
            len(self._acknowledged),
            tuple(sorted(element for element in due if element not in last)),
            tuple(sorted(last - self._added.keys())),
            {quantile: took[min(len(took) - 1, int(quantile * len(took)))] for quantile in QUANTILES} if took else {},
        )
