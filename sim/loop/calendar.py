"""The priority queue of all timers and events in a simulated world: a calendar queue (Brown 1988).

One heap for the timers of a thousand nodes is slow, because each level misses the CPU cache. So only what is due soon
is in the heap. The rest waits in unsorted buckets, called pages, each of which covers a span of time.
"""

import asyncio
from collections.abc import Iterator
from heapq import heapify, heappop, heappush
from itertools import chain

from gossamer.sim.base.occurrence import Occurrence

PAGE_BITS = 20  # a page covers 2**20 ns, about 1 ms

# Time, tie-breaker, sequence number and timer. The number is unique, so timers are never compared.
type CalendarEntry = tuple[int, int, int, Occurrence | asyncio.TimerHandle]


class Calendar:
    """A priority queue that yields its entries in the same order as a single heap would.

    The caller pops entries from the heap ``near``, and calls ``turn`` to refill it when it is empty.
    """

    __slots__ = ("_open", "_order", "_pages", "added", "near")

    def __init__(self) -> None:
        self.near: list[CalendarEntry] = []  # a heap of all that is due up to the end of the open page
        self.added = 0  # the number of entries that were ever added
        self._open = 0  # the number of the last page that was moved to ``near``
        self._pages: dict[int, list[CalendarEntry]] = {}  # the later pages, by number
        self._order: list[int] = []  # a heap of the keys of ``_pages``

    def __len__(self) -> int:
        return len(self.near) + sum(map(len, self._pages.values()))

    def __iter__(self) -> Iterator[CalendarEntry]:
        """Iterate over all entries, in no particular order."""
        return chain(self.near, *self._pages.values())

    def add(self, when: int, tie: int, what: Occurrence | asyncio.TimerHandle) -> None:
        """Add an entry. Entries with equal times are ordered by ``tie``, and then by the order of these calls."""
        self.added += 1
        entry = (when, tie, self.added, what)
        page = when >> PAGE_BITS
        if page <= self._open:
            heappush(self.near, entry)
        elif page in self._pages:
            self._pages[page].append(entry)
        else:
            self._pages[page] = [entry]
            heappush(self._order, page)

    def turn(self, until: int) -> bool:
        """Refill the empty ``near`` from the next page. Returns false if no page begins by ``until``."""
        if not self._order or self._order[0] > until >> PAGE_BITS:
            return False
        self._open = heappop(self._order)
        self.near += self._pages.pop(self._open)
        heapify(self.near)
        return True

    def earliest(self) -> int | None:
        """Return a time before which nothing is due, or None if it is empty."""
        if self.near:
            when, *_ = self.near[0]
        elif self._order:
            when, *_ = min(self._pages[self._order[0]])
        else:
            return None
        return when

    def sweep(self) -> None:
        """Remove the entries of cancelled timers."""
        # In place, because the running loop holds this list. A sorted list is a valid heap.
        self.near[:] = sorted(filter(is_live, self.near))
        swept = {page: [*filter(is_live, entries)] for page, entries in self._pages.items()}
        self._pages = {page: entries for page, entries in swept.items() if entries}
        self._order = sorted(self._pages)

    def clear(self) -> None:
        self.near.clear()
        self._pages.clear()
        self._order.clear()


def is_live(entry: CalendarEntry) -> bool:
    _, _, _, timer = entry
    if isinstance(timer, Occurrence):
        return timer.callback is not None
    return not timer.cancelled()
