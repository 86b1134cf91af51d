"""Keeps the order between the calls that a function makes side by side, and the outcomes that it sees.

A function may call B while A is open, as after ``asyncio.wait([a], timeout=1)`` has given up. On replay A's outcome
is there at once, so the function would take the other branch. Therefore such calls are recorded, each with the last
outcome that came before it. On replay an outcome is held back until the calls that came before it were made again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from heapq import heapify, heappop, heappush
from itertools import count

from mesh.tasks.entries import AnyEntry, Called, Cleared
from mesh.tasks.status import Status

LATE_S = 5.0  # a call that is this much later than it was will not come: the code or its path has changed


class CallOrder:
    """The calls of one attempt outside of steps. A function that makes one call at a time writes no entry for it."""

    def __init__(self, status: Status) -> None:
        self._loop = asyncio.get_running_loop()
        self._last, self._last_at = "", self._loop.time()  # the outcome that the function saw last
        self._open: set[str] = set()
        self._alone: Called | None = None  # the only open call, while it is not recorded
        calls = [each for each in status.calls.values() if not each.after or each.after in status.outcomes]
        self._missing = {each.operation for each in calls}
        self._expected = [
            (status.outcomes[each.after].position if each.after else 0, each.operation, each.after_ms) for each in calls
        ]
        heapify(self._expected)
        self._held: list[tuple[int, int, asyncio.Future[None]]] = []
        self._numbers = count()
        self._timer: asyncio.TimerHandle | None = None

    @property
    def has_one_call(self) -> bool:
        """Whether the function is in one call only."""
        return len(self._open) == 1

    def begin(self, operation: str, status: Status) -> list[Called]:
        """The function calls ``operation``; the entries that record this."""
        call = Called(operation, self._last, round((self._loop.time() - self._last_at) * 1000))
        calls, self._alone = ([self._alone, call], None) if self._open else ([], call)
        self._open.add(operation)
        if operation in self._missing:
            self._missing.remove(operation)
            self._release()
        return [
            each for each in calls if each and getattr(status.calls.get(each.operation), "after", None) != each.after
        ]

    def end(self, operation: str) -> None:
        """That call is over, with or without an outcome."""
        self._open.discard(operation)

    def saw(self, operation: str) -> None:
        """The function gets the outcome of ``operation``."""
        self._last, self._last_at = operation, self._loop.time()

    def holds(self, position: int) -> bool:
        """Whether the outcome at ``position`` waits for a call."""
        expected = self._expected
        while expected and expected[0][1] not in self._missing:
            heappop(expected)
        return bool(expected) and expected[0][0] < position

    async def wait(self, position: int, add: Callable[[AnyEntry], object]) -> None:
        """Return when it no longer does."""
        released: asyncio.Future[None] = self._loop.create_future()
        heappush(self._held, (position, next(self._numbers), released))
        if self._timer is None:
            self._watch(add)
        await released

    def _watch(self, add: Callable[[AnyEntry], object]) -> None:
        self._timer = None
        while self._held and self._held[0][2].done():
            heappop(self._held)
        if self._held and self.holds(self._held[0][0]):
            left_s = self._last_at + self._expected[0][2] / 1000 + LATE_S - self._loop.time()
            if left_s > 0.001:
                self._timer = self._loop.call_later(min(left_s, LATE_S), self._watch, add)
            else:
                add(self.give_up())

    def give_up(self) -> Cleared:
        """Wait for no call any more; the entry that spares later attempts the wait."""
        self._missing.clear()
        self._release()
        return Cleared("", "calls")

    def _release(self) -> None:
        while self._held and not self.holds(self._held[0][0]):
            if not (released := heappop(self._held)[2]).done():
                released.set_result(None)

    def close(self) -> None:
        """The attempt has ended."""
        if self._timer is not None:
            self._timer.cancel()
