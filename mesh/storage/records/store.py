"""The copies of records on this node's disk. Open ones are also in memory.

o/KEY, c/KEY   an open, a sealed record: its header, and its lines while they are few and small
e/KEY/SEQ      a line of a larger one
t/…, u/…       the index of the sealed records: see ``index``
removed        what ``was_removed`` knows
heirs          see ``set_heirs``
"""

from __future__ import annotations

import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any
from zlib import crc32

from mesh.base.errors import StorageFault
from mesh.state.store import Store
from mesh.storage.records.index import SealedIndex, entry_of, key_of
from mesh.storage.records.log import birth_of
from mesh.storage.records.wire import Header, Line, Row, decode_line, decode_row, encode
from mesh.storage.write_buffer import REMOVED, WriteBuffer

SMALL_LINES, SMALL_BYTES = 8, 1024  # up to both a record is one value on disk, which each change writes anew
RECENT_MAX = 1000  # sealed records that stay in memory after they were used
PROBE_BYTES = 200 << 10  # a disk works again if it takes as much as one message
BUCKETS = 1024
_births = struct.Struct(f">{BUCKETS}Q")


class RecordStore:
    """``on_written`` is called with the keys that changed, once that is on disk. ``on_fault`` is called when a commit
    failed; the store then is as on disk again.

    For the archive: ``on_committed`` is called with each copy whose lines are all final, and ``before_forgetting`` is
    awaited with the names in the index of sealed records whose time is over.
    """

    def __init__(
        self,
        store: Store,
        on_written: Callable[[list[str]], object],
        on_fault: Callable[[StorageFault], object],
    ) -> None:
        self._store, self._on_written, self._on_fault = store, on_written, on_fault
        self.buffer = WriteBuffer(store, self._on_commit, self._on_lost)
        self.open: dict[str, Row] = {}
        self._open_ids: dict[str, tuple[str, ...]] = {}
        self.unreadable: set[str] = set()  # keys whose header the disk has damaged
        self.heirs: list[bytes] = []
        self._recent: dict[str, Row] = {}
        self._changed: dict[str, None] = {}  # since the last commit began
        self._sealing: dict[str, tuple[str, ...]] = {}  # by id: the keys that were sealed since then
        self._sealing_now: dict[str, tuple[str, ...]] = {}  # and those in the commit under way
        self._removed, self._has_removed = [0] * BUCKETS, False
        self.index = SealedIndex(store, self.buffer)
        self.on_committed: Callable[[Row], object] | None = None
        self.before_forgetting: Callable[[list[str]], Awaitable[None]] | None = None

    async def load(self) -> None:
        """Read the open records. Damaged ones are left out, and come back from other keepers."""
        rows = {row.header.key: row async for row in self._rows("o/")}
        with suppress(StorageFault):
            self.heirs = await self._store.get("heirs", [])
        with suppress(StorageFault):
            if (raw := await self._store.get("removed")) is not None:
                self._removed = [*map(max, self._removed, _births.unpack(raw))]
        self.open, self._open_ids = {}, {}
        for row in rows.values():
            self._keep_open(row)

    @property
    def was_used(self) -> bool:
        """Whether it holds a record, or has held one."""
        return bool(self.open or self.index.by_keepers or any(self._removed))

    # -- reading -----------------------------------------------------------------------------------------------------

    async def row(self, key: str) -> Row | None:
        """The copy under ``key``, if there is one that can be read."""
        row = self.open.get(key) or self._recent.get(key)
        if row is None and self.index.may_have(key.partition("/")[0]) and (row := await self._read_sealed(key)):
            self._remember(row)
        return row

    async def _read_sealed(self, key: str) -> Row | None:
        try:
            raw = await self.buffer.get(f"c/{key}")
        except StorageFault:
            self.unreadable.add(key)
            return None
        return None if raw is None else decode_row(raw)

    def in_memory(self, key: str) -> Row | None:
        """As ``row``, for one that is open or was used a moment ago."""
        return self.open.get(key) or self._recent.get(key)

    async def find(self, id: str) -> list[Header]:
        """All copies under an id. Raises ``StorageFault``."""
        found = {key: self.open[key].header for key in self._open_ids.get(id, ())}
        if self.index.may_have(id):
            on_disk = [row.header.key async for row in self.sealed_rows(f"{id}/")]
            for key in (*on_disk, *self._sealing.get(id, ()), *self._sealing_now.get(id, ())):
                if (row := await self.row(key)) is not None:
                    found[key] = row.header
        return [*found.values()]

    def sealed_rows(self, prefix: str = "") -> AsyncIterator[Row]:
        """The sealed records on disk, without damaged ones."""
        return self._rows(f"c/{prefix}")

    async def _rows(self, prefix: str) -> AsyncIterator[Row]:
        scan = self._store.scan(prefix)
        try:
            async for _, value in scan:
                yield decode_row(value)
        except StorageFault:
            self.unreadable.update(each.partition("/")[2] for each in scan.damaged)

    async def line(self, row: Row, seq: int) -> Line:
        """One line of a copy. Raises ``StorageFault`` if the disk has damaged it."""
        if row.lines:
            return row.lines[seq - 1]
        raw = await self.buffer.get(_line_key(row.header.key, seq))
        if raw is None:
            raise StorageFault(f"line {seq} of the record {row.header.id} is missing on this disk")
        return decode_line(raw)

    def was_removed(self, key: str) -> bool:
        """Whether this node may have held the record, and removed it. Never False for one that it did remove.

        It remembers the latest birth among the removed records of each bucket of ids. That takes 8 KiB however many
        there were, where a tombstone for each would grow without a bound.
        """
        return birth_of(key) <= self._removed[_bucket(key)]

    # -- changing ----------------------------------------------------------------------------------------------------

    def put(self, before: Row | None, header: Header, lines: Sequence[Line] = ()) -> Row:
        """Replace the copy ``before``. ``lines`` are the last ones that ``header`` counts."""
        key, kept = header.key, header.seq - len(lines)
        small: list[Line] = []
        if before is None or before.lines or not before.header.seq:
            small = [*(before.lines[:kept] if before else ()), *lines]
            if len(small) > SMALL_LINES or sum([len(each.body) for each in small]) > SMALL_BYTES:
                self.put_lines(key, 0, small)
                small = []
        else:
            self.put_lines(key, kept, lines)
        row = Row(header, small)
        self.unreadable.discard(key)
        if header.is_sealed:
            self._seal(before, row)
        else:
            self.buffer.set(f"o/{key}", encode(row))
            self._keep_open(row)
        if before is not None and not before.lines:
            self._remove_lines(key, header.seq, before.header.seq)
        self._changed[key] = None
        if self.on_committed is not None and (header.until_ms or header.committed >= header.seq):
            self.on_committed(row)
        return row

    def put_lines(self, key: str, after: int, lines: Sequence[Line]) -> None:
        """Write lines of a record that is not small. They reach the disk before the header that counts them."""
        for seq, line in enumerate(lines, after + 1):
            self.buffer.set(_line_key(key, seq), encode(line))

    def _remove_lines(self, key: str, after: int, last: int) -> None:
        for seq in range(after + 1, last + 1):
            self.buffer.set(_line_key(key, seq), REMOVED)

    def _keep_open(self, row: Row) -> None:
        key = row.header.key
        if key not in self.open:
            id = row.header.id
            self._open_ids[id] = (*self._open_ids.get(id, ()), key)
        self.open[key] = row

    def _close(self, header: Header) -> None:
        if self.open.pop(header.key, None) is not None:
            self.buffer.set(f"o/{header.key}", REMOVED)
            id = header.id
            if others := tuple(each for each in self._open_ids.pop(id) if each != header.key):
                self._open_ids[id] = others

    def _seal(self, before: Row | None, row: Row) -> None:
        """The index is written before the record and removed after it, so a crash leaves no record that it lacks."""
        header = row.header
        if before is not None and before.header.is_sealed:
            self.index.remove(*entry_of(before.header), before.header.until_ms)
        self.index.add(*entry_of(header))
        self.buffer.set(f"c/{header.key}", encode(row))
        self._remember(row)
        self._close(header)
        self._sealing[header.id] = (*self._sealing.get(header.id, ()), header.key)

    def _remember(self, row: Row) -> Row:
        self._recent[row.header.key] = row
        if len(self._recent) > RECENT_MAX:
            del self._recent[next(iter(self._recent))]
        return row

    def remove(self, row: Row) -> None:
        """Forget a copy."""
        self._remove(row)
        if row.header.is_sealed:
            self.index.remove(*entry_of(row.header), row.header.until_ms)

    def _note_removal(self, key: str) -> None:
        self._removed[_bucket(key)] = max(self._removed[_bucket(key)], birth_of(key))
        self._has_removed = True

    def _remove(self, row: Row) -> None:
        header, key = row.header, row.header.key
        self._note_removal(key)
        if header.is_sealed:
            self.buffer.set(f"c/{key}", REMOVED)
            self._recent.pop(key, None)
        self._close(header)
        if not row.lines:
            self._remove_lines(key, 0, header.seq)
        self._changed[key] = None
        self.buffer.flush()

    def set_heirs(self, members: list[bytes]) -> None:
        """Remember which members stayed when this node stopped: they may hold the only copies of records. After a stop
        of the whole mesh this shows who stopped last (Skeen, "Determining the last process to fail", 1985)."""
        if members != self.heirs:
            self.heirs = members
            self.buffer.set("heirs", members or REMOVED)
            self.buffer.flush()

    async def forget(self, name: str, until_ms: int) -> None:
        """Remove the sealed record that the index has under ``name``, also if the disk has damaged a part of it."""
        key = key_of(name)
        row, entry = await self._read_sealed(key), await self.index.get(name)
        if row is not None:
            self._remove(row)
        elif key in self.unreadable and key not in self.open:
            self.unreadable.discard(key)
            self._note_removal(key)
            self.buffer.set(f"c/{key}", REMOVED)
            with suppress(StorageFault):
                async for line, _ in self._store.scan(f"e/{key}/"):
                    self.buffer.set(line, REMOVED)
        self.index.remove(name, entry, until_ms)
        self.buffer.flush()

    # -- writing -----------------------------------------------------------------------------------------------------

    async def probe(self) -> None:
        """Write something of no meaning. Raises ``StorageFault``."""
        await self._store.update({"probe": bytes(PROBE_BYTES)})
        await self._store.delete("probe")

    def _on_commit(self) -> Callable[[dict[str, Any]], object]:
        self._sealing_now, self._sealing = self._sealing, {}
        if self._has_removed:
            self._has_removed = False
            self.buffer.set("removed", _births.pack(*self._removed), first=True)
        changed, self._changed = [*self._changed], {}
        return partial(self._written, changed)

    def _written(self, changed: list[str], _: dict[str, Any]) -> None:
        self._sealing_now = {}
        self._on_written(changed)

    async def _on_lost(self, fault: StorageFault) -> None:
        """A commit failed: forget what it held, and what followed from it."""
        self._on_fault(fault)
        self._changed, self._recent = {}, {}
        self._sealing, self._sealing_now = {}, {}
        self.index.reset()
        await self.load()


def _line_key(key: str, seq: int) -> str:
    return f"e/{key}/{seq:010d}"


def _bucket(key: str) -> int:
    return crc32(key.encode()) % BUCKETS
