"""What is due in a simulated world, in the order of time.

One heap of all the timers of a thousand nodes is slow: each step down misses the processor's cache. So only what is
due soon is in the heap. The rest waits unsorted on pages, each for a stretch of time (a calendar queue, Brown 1988).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from itertools import chain
from typing import TypeAlias

from sim.base.occurrence import Occurrence

PAGE_BITS = 20  # of nanoseconds: 1 ms

Entry: TypeAlias = tuple[int, int, int, Occurrence | asyncio.TimerHandle]  # when, tie, number


class Calendar:
    """Law: popping ``near``, with ``turn`` whenever that is empty, gives the order that one heap would."""

    __slots__ = ("_open", "_order", "_pages", "added", "near")

    def __init__(self) -> None:
        self.near: list[Entry] = []  # a heap of all that is due up to the end of the open page
        self._open = self.added = 0
        self._pages: dict[int, list[Entry]] = {}
        self._order: list[int] = []  # a heap of their numbers

    def __len__(self) -> int:
        return len(self.near) + sum(map(len, self._pages.values()))

    def __iter__(self) -> Iterator[Entry]:
        """In no particular order."""
        return chain(self.near, *self._pages.values())

    def add(self, when: int, tie: int, what: Occurrence | asyncio.TimerHandle) -> None:
        """Of equal times the smaller ``tie`` is first, then what was added first."""
        self.added += 1
        entry, page = (when, tie, self.added, what), when >> PAGE_BITS
        if page <= self._open:
            heappush(self.near, entry)
        elif page in self._pages:
            self._pages[page].append(entry)
        else:
            self._pages[page] = [entry]
            heappush(self._order, page)

    def turn(self, until: int) -> bool:
        """``near`` is empty: fill it from the next page. False: none begins by ``until``."""
        if not self._order or self._order[0] > until >> PAGE_BITS:
            return False
        self._open = heappop(self._order)
        self.near += self._pages.pop(self._open)
        heapify(self.near)
        return True

    def earliest(self) -> int | None:
        """Return a time before which nothing is due, or None if it is empty."""
        if self.near:
            return self.near[0][0]
        return min(self._pages[self._order[0]])[0] if self._order else None

    def sweep(self) -> None:
        """Remove what was cancelled."""
        self.near[:] = sorted(filter(is_live, self.near))
        self._pages = {page: live for page, entries in self._pages.items() if (live := [*filter(is_live, entries)])}
        self._order = sorted(self._pages)

    def clear(self) -> None:
        for each in (self.near, self._pages, self._order):
            each.clear()


def is_live(entry: Entry) -> bool:
    what = entry[3]
    return what.callback is not None if isinstance(what, Occurrence) else not what.cancelled()
