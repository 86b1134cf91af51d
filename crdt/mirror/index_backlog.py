"""The records that a query index has yet to read: to follow writes, or to check its rows."""

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import TypeAlias

from gossamer.crdt.core.blocks import position_of
from gossamer.crdt.core.paged import END
from gossamer.crdt.core.value import Value

LOADED_MAX = 32_768  # records of a bulk load that wait in memory, about 15 MB. Further ones are read from the table
SORTED_MAX = 1 << 17  # ids that are sorted at once, in about 50 ms

Positions: TypeAlias = tuple[bytes, bytes]  # a half-open range of ids, each encoded by ``position_of``
type ListIds = Callable[[bytes, bytes, int], list[str]]  # the first ids in a range, up to a number


class Backlog:
    """The remaining work of one index. Others read its attributes, and only its methods change them.

    Invariant: a row matches its record unless ``is_all_stale``, or its id is in ``ids`` or in one of ``ranges``. So a
    query may run once these are empty. Listing too much is harmless, since reading a record twice is.

    Work moves one way: from ``is_all_stale`` to ranges, by ``expand`` to ids, and by ``take`` to the caller, which must
    then write their rows, or ``add`` them again.
    """

    def __init__(self) -> None:
        self.is_all_stale = True  # while it is set, the other attributes say nothing about the rows
        self.ids: dict[str, None] = {}  # a set
        self._sorted: list[str] = []  # some of those in descending order, which are taken first
        self.ranges: list[Positions] = []  # disjoint and descending, taken from the end
        self.unchecked: list[Positions] = []  # at most one range, which the check has yet to read. No query waits
        self._loaded: dict[str, Value] = {}  # records that have not changed since a bulk load, and need no reading

    def add(self, ids: Iterable[str]) -> None:
        self.ids.update(dict.fromkeys(ids))

    def add_loaded(self, ids: Sequence[str], plains: Sequence[Value]) -> None:
        if len(self._loaded) + len(ids) <= LOADED_MAX:
            self._loaded.update(zip(ids, plains, strict=True))

    def take_loaded(self, ids: Sequence[str]) -> list[Value] | None:
        """Forget the loaded records with these ids. Returns them if none is missing."""
        plains = [*map(self._loaded.pop, ids, repeat(None))] if self._loaded else [None]
        return plains if all(plains) else None

    def forget_loaded(self) -> None:
        self._loaded = {}

    def add_ranges(self, ranges: Iterable[Positions]) -> None:
        self.ranges = joined_ranges([*self.ranges, *ranges])[::-1]

    def add_all(self) -> None:
        self.is_all_stale = True

    def reset(self) -> None:
        """Note that the index has no rows."""
        self.is_all_stale = True
        self.ids = {}
        self._sorted = []
        self._loaded = {}

    def clear(self) -> None:
        """Drop all work. The caller must then add all records, whose reading also checks each row."""
        self.is_all_stale = False
        self.ids = {}
        self._sorted = []
        self.ranges = []
        self.unchecked = []

    def resume(self, ranges: list[Positions]) -> None:
        """Continue with the ranges that an earlier process has left."""
        self.is_all_stale = False
        self.ranges = ranges

    def begin_check(self) -> None:
        self.unchecked = [(b"", END)]

    def expand(self, ranges: list[Positions], list_ids: ListIds, count: int) -> None:
        """Move up to ``count`` ids out of the last of ``ranges``, which is that list or ``unchecked``."""
        start, end = ranges[-1]
        ids = list_ids(start, end, count)
        self.add(reversed(ids))
        if len(ids) < count:
            ranges.pop()
        else:
            ranges[-1] = (position_of(ids[-1]) + b"\0", end)

    def take(self, count: int) -> list[str]:
        """Remove up to ``count`` ids, and return them sorted.

        They are neighbours if possible, since those share their blocks, and their pages in SQLite's indexes of ids.
        """
        if len(self.ids) <= count:
            self._sorted = []
            return sorted([self.ids.popitem()[0] for _ in range(len(self.ids))])
        if not self._sorted:
            # A list of the keys is made in one call, during which no write of another thread can add any.
            self._sorted = sorted([*self.ids][-SORTED_MAX:], reverse=True)
        taken = self._sorted[: -count - 1 : -1]
        del self._sorted[-count:]
        for id in taken:
            del self.ids[id]
        return taken


def joined_ranges(ranges: list[Positions]) -> list[Positions]:
    """Return the ranges sorted, with overlapping ones merged."""
    joined: list[Positions] = []
    for start, end in sorted(ranges):
        if joined:
            last_start, last_end = joined[-1]
            if start <= last_end:
                joined[-1] = (last_start, max(end, last_end))
                continue
        joined.append((start, end))
    return joined
