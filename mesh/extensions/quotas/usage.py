"""Tracks this node's use of a quota: the units held now, and those used within a sliding window."""

from collections import deque

SLOTS = 60  # parts of a window that are counted together: usage leaves the window up to a sixtieth late, never early


class Usage:
    """The usage of one quota on one node.

    Law: if every node stays within its own rights, all together use at most the sum of those in any window. This needs
    no communication, so it holds during a partition. Rights that are handed over must be free, which means that they
    were not used recently.
    """

    __slots__ = ("_parts", "_slot_ns", "_total", "held")

    def __init__(self, window_ns: int) -> None:
        if window_ns <= 0:
            raise ValueError(f"the window must be positive, got {window_ns} ns")
        self._slot_ns = max(1, window_ns // SLOTS)
        self._parts: deque[list[int]] = deque()  # slot and amount, the oldest first
        self._total = 0
        self.held = 0  # by running ``hold()`` blocks

    def use(self, amount: int, since: int) -> None:
        """Count ``amount`` for one window from the time ``since`` on, which may be in the past."""
        slot = since // self._slot_ns
        at = len(self._parts)
        while at and self._parts[at - 1][0] > slot:
            at -= 1
        if at and self._parts[at - 1][0] == slot:
            self._parts[at - 1][1] += amount
        else:
            self._parts.insert(at, [slot, amount])
        self._total += amount

    def free(self, rights: int, now: int) -> int:
        """How much of ``rights`` may be used now."""
        oldest = now // self._slot_ns - SLOTS
        while self._parts and self._parts[0][0] < oldest:
            self._total -= self._parts.popleft()[1]
        return max(0, rights - self._total - self.held)
