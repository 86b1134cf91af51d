"""Prevents starvation among the callers and nodes that wait for this node's share of a quota.

A free unit goes to the first caller that checks, since waiters only poll. It is reserved only for a waiter that is
starving. Source: the starvation mode of Go's ``sync.Mutex``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

STARVING_S = 10.0  # guess: long against the 2 s for which a kept unit lies unused
SILENT_S = 7.0  # a node that still waits asks each holder again within this time
ASKERS_MAX = 1024


class Waiter(NamedTuple):
    units: int
    since: float
    last: float


class Waiters:
    """The callers on this node, and the other nodes that it has refused; each with the longest wait first."""

    def __init__(self) -> None:
        self._callers: dict[object, Waiter] = {}
        self._askers: dict[str, Waiter] = {}

    @contextmanager
    def waiting(self, units: int, now: float) -> Iterator[None]:
        """Register a caller on this node as waiting during the block."""
        self._callers[key := object()] = Waiter(units, now, now)
        try:
            yield
        finally:
            del self._callers[key]

    def must_yield(self, spare: int, rights: int, since: float, now: float) -> bool:
        """Whether starving waiters need more than the ``spare`` units that a caller would leave of ``rights``.

        Starving callers do not yield to each other here: a long queue would move only as often as its head polls.
        """
        spare -= self._kept_for_askers(since, now)
        for each in self._callers.values() if now - since < STARVING_S else ():
            if spare < 0 or now - each.since < STARVING_S:
                break
            spare -= each.units if each.units <= rights else 0
        return spare < 0

    def kept_for_larger(self, units: int, reachable: int, since: float, now: float) -> int:
        """Return the units that even a starving caller leaves for an earlier, larger request that is starving too.

        ``reachable`` leaves out the units of running ``hold()`` blocks, which may be waiting for this caller.
        """
        first = next((each for each in self._callers.values() if units < each.units <= reachable), None)
        return first.units if first and first.since < since and now - first.since >= STARVING_S else 0

    def share(self, actor: str, wanted: int, free: int, now: float) -> int:
        """How many of the ``free`` units another node gets. If it gets none, it counts as waiting.

        Nothing is kept from it for callers here: two nodes could each keep half of what both need.
        """
        self._askers = {key: each for key, each in self._askers.items() if now - each.last < SILENT_S}
        since = self._askers[actor].since if actor in self._askers else now
        units = max(0, min(wanted, free - (self._kept_for_askers(since, now) if self._callers else 0)))
        if units or wanted <= 0:
            self._askers.pop(actor, None)
        elif actor in self._askers or len(self._askers) < ASKERS_MAX:
            self._askers[actor] = Waiter(wanted, since, now)
        return units

    def _kept_for_askers(self, before: float, now: float) -> int:
        earlier = (each for each in self._askers.values() if each.since < before and now - each.last < SILENT_S)
        return sum(each.units for each in earlier if each.last - each.since >= STARVING_S)
