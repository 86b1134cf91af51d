"""The on-disk index of sealed (finished) task records, for listing and expiry. Memory holds only their totals.

t/AGE/KEY         an ``IndexEntry``. AGE falls with the time at which the task ended, so the newest record is first
u/UNTIL/AGE/KEY   nothing; the record that may be forgotten next is first

The first of these is the name of a record in the index. AGE and UNTIL have 12 hexadecimal digits.
"""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec import Struct

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.records.labels import label_of
from gossamer.mesh.extensions.records.wire import LINE_OVERHEAD_BYTES, Header, encode, id_of
from gossamer.mesh.extensions.storage.id_filter import IdFilter
from gossamer.mesh.extensions.storage.write_buffer import REMOVED, WriteBuffer
from gossamer.mesh.state.store import Store

PAGE = 256  # entries that are read in one turn of the event loop: about 1 ms
RECORD_OVERHEAD_BYTES = 950  # on disk beside the lines and the head: header, index and SQLite's pages, as measured
TIME_MAX = (1 << 48) - 1
FIRST = "t/"  # sorts before all names
END = "t0"  # sorts after all names
_TIME = slice(2, 14)  # where AGE is in a name, and UNTIL in a key of the second kind


class IndexEntry(Struct, array_like=True, frozen=True, gc=False):
    """One sealed record: its keepers, its bytes on disk, when it may be forgotten, and its label."""

    keepers: tuple[bytes, ...]
    size: int
    until_ms: int
    name: str
    namespace: str
    state: str
    at_ms: int


class Page(NamedTuple):
    """Entries with their names, the newest first. The next page begins after ``last``, unless that is ``END``."""

    entries: list[tuple[str, IndexEntry]]
    last: str


_decode = msgspec.msgpack.Decoder(IndexEntry).decode


def entry_of(header: Header) -> tuple[str, IndexEntry]:
    """Return the name and the entry of a sealed record. The name is the same on all its keepers."""
    label = label_of(header.head)
    size = RECORD_OVERHEAD_BYTES + size_of(header)
    entry = IndexEntry(
        header.config.keepers, size, header.until_ms, label.name, label.namespace, label.state, label.at_ms
    )
    # Lists stop early because no task ends before its submission. That must hold even if the clocks disagreed.
    ended_ms = max(label.at_ms, label.ended_ms or 0)
    return f"{_prefix_at(ended_ms)}/{header.key}", entry


def size_of(header: Header) -> int:
    """Return the bytes of a record's lines, head and notes."""
    notes = sum(map(len, header.notes.values())) if header.notes else 0
    return header.size + LINE_OVERHEAD_BYTES * header.seq + len(header.head) + notes


def key_of(name: str) -> str:
    """Return the key of the record under that name."""
    return name[_TIME.stop + 1 :]


def ended_ms_of(name: str) -> int:
    """Return when the task under that name ended. It is never before its submission, whatever the clocks showed."""
    return TIME_MAX - int(name[_TIME], 16)


def _prefix_at(ended_ms: int) -> str:
    age = TIME_MAX - min(max(ended_ms, 0), TIME_MAX)
    return f"t/{age:012x}"


def _expiry_key(name: str, until_ms: int) -> str:
    return f"u/{min(until_ms, TIME_MAX):012x}{name.removeprefix('t')}"


class SealedIndex:
    """Keeps the index and its totals, ``by_keepers`` and ``size``.

    A start does not wait for a scan of all entries. So the totals cover only those that ``count`` has passed, which
    are all once it ``is_counted``.

    Reads include the changes that are not on disk yet, except ``expired`` and ``oldest``. They raise ``StorageFault``.
    """

    def __init__(self, store: Store, buffer: WriteBuffer) -> None:
        self._store = store
        self._buffer = buffer
        self._on_added: Callable[[str, IndexEntry], object] | None = None  # only during a hand-over
        self.reset()

    def reset(self) -> None:
        """Count again from the first entry."""
        self.by_keepers = Counter[tuple[bytes, ...]]()
        self.size = 0
        self._ids = IdFilter()
        self._counted = FIRST  # the last name that ``count`` has passed

    @property
    def is_counted(self) -> bool:
        return self._counted == END

    def count(self) -> None:
        """Count the next page. Entries may come and go between two calls."""
        page = self.page(self._counted)
        self._counted = page.last
        for name, entry in page.entries:
            self._add_to_totals(name, entry)

    def may_have(self, id: str) -> bool:
        """Return False only if no sealed record has this id. It reads no disk."""
        return self._counted != END or id in self._ids

    # -- changing ----------------------------------------------------------------------------------------------------

    def add(self, name: str, entry: IndexEntry) -> None:
        self._buffer.set(name, encode(entry))
        self._buffer.set(_expiry_key(name, entry.until_ms), b"")
        # A later name is still ahead of ``count``, and would be counted twice.
        if name <= self._counted:
            self._add_to_totals(name, entry)
        if self._on_added is not None:
            self._on_added(name, entry)

    def follow(self, on_added: Callable[[str, IndexEntry], object]) -> None:
        """From now on call ``on_added`` with each new name and its entry, in place of an earlier function."""
        self._on_added = on_added

    def _add_to_totals(self, name: str, entry: IndexEntry) -> None:
        self.by_keepers[entry.keepers] += 1
        self.size += entry.size
        self._ids.add(id_of(key_of(name)))

    def remove(self, name: str, entry: IndexEntry | None, until_ms: int) -> None:
        """Remove a name. ``entry`` is None if it is missing or damaged, and so was not counted."""
        self._buffer.set(name, REMOVED)
        self._buffer.set(_expiry_key(name, until_ms), REMOVED)
        if entry is not None and name <= self._counted:
            self.size -= entry.size
            self._ids.remove(id_of(key_of(name)))
            self.by_keepers[entry.keepers] -= 1
            if self.by_keepers[entry.keepers] <= 0:
                del self.by_keepers[entry.keepers]

    # -- reading -----------------------------------------------------------------------------------------------------

    async def get(self, name: str) -> IndexEntry | None:
        """Return the entry under that name, if there is one that can be read."""
        with suppress(StorageFault):
            raw = await self._buffer.get(name)
            if raw is not None:
                return _decode(raw)
        return None

    def page(self, after: str) -> Page:
        """Return the entries that follow the name ``after``."""
        found = self._store.page(after + "\0", END, PAGE)
        last = END
        if len(found) == PAGE:
            last, _ = found[-1]
        unwritten = {name: raw for name, raw in self._buffer.unwritten() if after < name <= last}
        if unwritten:
            found = sorted((dict(found) | unwritten).items())
        entries = [(name, _decode(raw)) for name, raw in found if raw is not REMOVED]
        return Page(entries, last)

    def expired(self, now_ms: int) -> list[tuple[str, int]]:
        """Return one page of the names whose time is over, each with that time."""
        end = _expiry_key(END, max(0, now_ms))
        expired = []
        for expiry_key, _ in self._store.page("u/", end, PAGE):
            name = "t" + expiry_key[_TIME.stop :]
            until_ms = int(expiry_key[_TIME], 16)
            expired.append((name, until_ms))
        return expired

    def oldest(self) -> list[tuple[str, IndexEntry]]:
        """Return up to four pages of the oldest entries, the oldest first."""
        # These are the last entries, and a store reads forwards only. So the range is widened from the end.
        limit = 4 * PAGE
        oldest_ms = self._oldest_end_ms()
        found = self._store.page(_prefix_at(oldest_ms), END, limit)
        span_ms = 1
        while len(found) < PAGE and span_ms <= TIME_MAX:
            wider = self._store.page(_prefix_at(oldest_ms + span_ms), END, limit)
            # The limit may have cut off the very entries that are wanted.
            if len(wider) == limit:
                break
            found = wider
            span_ms *= 2
        return [(name, _decode(raw)) for name, raw in reversed(found)]

    def _oldest_end_ms(self) -> int:
        """Find the time of the last entry by bisection."""
        low = 0
        high = TIME_MAX
        while low < high:
            middle = (low + high) // 2
            if self._store.page(_prefix_at(middle), END, 1):
                high = middle
            else:
                low = middle + 1
        return low

    async def lacking(self, names: list[str]) -> list[int]:
        """Return the positions of those of the sorted ``names`` that have no entry."""
        # One read of the range usually finds most of them, which saves a read for each.
        in_range = dict(self._store.page(names[0], names[-1] + "\0", 2 * PAGE))
        return [
            position for position, name in enumerate(names) if name not in in_range and await self.get(name) is None
        ]
