"""The index of the sealed records on this node's disk. Memory has only their totals, however many they are.

t/AGE/KEY         an ``Entry``. AGE falls with the time at which the task ended, so the newest record is first
u/UNTIL/AGE/KEY   nothing; the record that may be forgotten next is first
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import suppress

import msgspec
from msgspec import Struct

from mesh.base.errors import StorageFault
from mesh.state.store import Store
from mesh.storage.id_filter import IdFilter
from mesh.storage.records.labels import label_of
from mesh.storage.records.wire import LINE_OVERHEAD_BYTES, Header, encode
from mesh.storage.write_buffer import REMOVED, WriteBuffer

PAGE = 256  # entries that are read in one turn of the event loop: about 1 ms
RECORD_OVERHEAD_BYTES = 950  # on disk beside the lines and the head: header, index and SQLite's pages, as measured
TIME_MAX = (1 << 48) - 1
FIRST, END = "t/", "t0"  # all names are between these


class Entry(Struct, array_like=True, frozen=True, gc=False):
    """One sealed record: its keepers, its bytes on disk, when it may be forgotten, and its label."""

    keepers: tuple[bytes, ...]
    size: int
    until_ms: int
    name: str
    namespace: str
    state: str
    at_ms: int


_decode = msgspec.msgpack.Decoder(Entry).decode


def entry_of(header: Header) -> tuple[str, Entry]:
    """The name and the entry of a sealed record. The name is the same on all its keepers."""
    label = label_of(header.head)
    size = RECORD_OVERHEAD_BYTES + size_of(header)
    entry = Entry(header.config.keepers, size, header.until_ms, label.name, label.namespace, label.state, label.at_ms)
    return f"{_at(max(label.at_ms, label.ended_ms or 0))}/{header.key}", entry


def size_of(header: Header) -> int:
    """The bytes of a record's lines, head and notes."""
    notes = sum(map(len, header.notes.values())) if header.notes else 0
    return header.size + LINE_OVERHEAD_BYTES * header.seq + len(header.head) + notes


def key_of(name: str) -> str:
    """The key of the record under that name."""
    return name[15:]


def ended_ms_of(name: str) -> int:
    """When the task under that name ended. It is never before its submission, whatever the clocks showed."""
    return TIME_MAX - int(name[2:14], 16)


def _at(ended_ms: int) -> str:
    return f"t/{TIME_MAX - min(max(ended_ms, 0), TIME_MAX):012x}"


def _expiry(name: str, until_ms: int) -> str:
    return f"u/{min(until_ms, TIME_MAX):012x}{name[1:]}"


class SealedIndex:
    """``by_keepers`` and ``size`` count the entries that ``count`` has passed: all, once ``is_counted``.

    Reads include the changes that are not on disk yet, except ``expired`` and ``oldest``. They raise ``StorageFault``.
    """

    def __init__(self, store: Store, buffer: WriteBuffer) -> None:
        self._store, self._buffer = store, buffer
        self.on_added: Callable[[str, Entry], object] = lambda name, entry: None
        self.reset()

    def reset(self) -> None:
        """Count again from the first entry."""
        self.by_keepers, self.size, self._ids = Counter[tuple[bytes, ...]](), 0, IdFilter()
        self._counted = FIRST  # the last name that ``count`` has passed

    @property
    def is_counted(self) -> bool:
        return self._counted == END

    def count(self) -> None:
        """Count the next page. Entries may come and go between two calls."""
        entries, self._counted = self.page(self._counted)
        for name, entry in entries:
            self._add_to_totals(name, entry)

    def may_have(self, id: str) -> bool:
        """False only if no sealed record has this id. It reads no disk."""
        return self._counted != END or id in self._ids

    # -- changing ----------------------------------------------------------------------------------------------------

    def add(self, name: str, entry: Entry) -> None:
        self._buffer.set(name, encode(entry))
        self._buffer.set(_expiry(name, entry.until_ms), b"")
        if name <= self._counted:
            self._add_to_totals(name, entry)
        self.on_added(name, entry)

    def _add_to_totals(self, name: str, entry: Entry) -> None:
        self.by_keepers[entry.keepers] += 1
        self.size += entry.size
        self._ids.add(key_of(name).partition("/")[0])

    def remove(self, name: str, entry: Entry | None, until_ms: int) -> None:
        """``entry`` is None for one that is missing or damaged, and so was not counted."""
        self._buffer.set(name, REMOVED)
        self._buffer.set(_expiry(name, until_ms), REMOVED)
        if entry is not None and name <= self._counted:
            self.size -= entry.size
            self._ids.remove(key_of(name).partition("/")[0])
            self.by_keepers[entry.keepers] -= 1
            if self.by_keepers[entry.keepers] <= 0:
                del self.by_keepers[entry.keepers]

    # -- reading -----------------------------------------------------------------------------------------------------

    async def get(self, name: str) -> Entry | None:
        """The entry under that name, if there is one that can be read."""
        with suppress(StorageFault):
            if (raw := await self._buffer.get(name)) is not None:
                return _decode(raw)
        return None

    def page(self, after: str) -> tuple[list[tuple[str, Entry]], str]:
        """The entries behind the name ``after``, newest first, and where to continue. ``END`` follows the last."""
        found = self._store.page(after + "\0", END, PAGE)
        last = found[-1][0] if len(found) == PAGE else END
        if changes := {name: raw for name, raw in self._buffer.unwritten() if after < name <= last}:
            found = sorted((dict(found) | changes).items())
        return [(name, _decode(raw)) for name, raw in found if raw is not REMOVED], last

    def expired(self, now_ms: int) -> list[tuple[str, int]]:
        """One page of the names whose time is over, each with that time."""
        found = self._store.page("u/", _expiry("t0", max(0, now_ms)), PAGE)
        return [(f"t{each[14:]}", int(each[2:14], 16)) for each, _ in found]

    def oldest(self) -> list[tuple[str, Entry]]:
        """Up to four pages of the oldest entries, the oldest first. A store reads forwards only, so this searches for
        the time of the last entry, and widens the range from there."""
        page, low, high = self._store.page, 0, TIME_MAX
        while low < high:
            middle = (low + high) // 2
            low, high = (low, middle) if page(_at(middle), END, 1) else (middle + 1, high)
        found, span = page(_at(low), END, 4 * PAGE), 1
        while len(found) < PAGE and span <= TIME_MAX:
            if len(more := page(_at(low + span), END, 4 * PAGE)) == 4 * PAGE:
                break  # it may lack the last ones
            found, span = more, 2 * span
        return [(name, _decode(raw)) for name, raw in reversed(found)]

    async def lacking(self, names: list[str]) -> list[int]:
        """The positions of those of the sorted ``names`` that have no entry."""
        near = dict(self._store.page(names[0], names[-1] + "\0", 2 * PAGE))
        return [at for at, name in enumerate(names) if name not in near and await self.get(name) is None]
