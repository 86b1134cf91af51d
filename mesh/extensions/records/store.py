"""The copies of records on this node's disk. Open ones are also in memory.

o/KEY, c/KEY   an open, a sealed record: its header, and its lines while they are few and small
e/KEY/SEQ      a line of a larger one
t/…, u/…       the index of the sealed records: see ``index``
removed…       what ``was_removed`` knows: see ``removals``
heirs          see ``set_successors``

Changes reach the disk in their order, but a crash may come between any two. So the lines of a record are written
before its header, and removed after it.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.records.bystander import SUCCESSORS_KEY
from gossamer.mesh.extensions.records.fingerprints import key_sum
from gossamer.mesh.extensions.records.index import SealedIndex, entry_of, key_of
from gossamer.mesh.extensions.records.removals import Removals
from gossamer.mesh.extensions.records.restored import RestoredRows
from gossamer.mesh.extensions.records.wire import Header, Line, Row, decode_line, decode_row, encode, id_of
from gossamer.mesh.extensions.storage.write_buffer import REMOVED, WriteBuffer
from gossamer.mesh.state.store import Store
from gossamer.transport.bounded_dict import BoundedDict

# Up to both of these limits a record is one value on disk, which each change writes anew.
SMALL_LINES = 8
SMALL_BYTES = 1024
RECENT_MAX = 1000  # sealed records that stay in memory after they were used
PROBE_BYTES = 200 << 10  # a disk works again if it takes as much as one message


class RecordArchive(Protocol):
    """Saves the finished tasks of a store."""

    def on_committed(self, row: Row) -> None:
        """React to a copy whose lines are all final."""

    async def before_forgetting(self, names: list[str]) -> None:
        """Return when the sealed records under these names in the index may be removed."""


class RecordStore:
    """Stores copies. A change can be read at once, and reaches the disk with the next write of ``buffer``.

    ``on_written`` is called with the keys that changed, once that is on disk. ``on_fault`` is called when a write
    failed. The store then returns to what is on disk.

    The extension for the archive sets ``archive`` if it is switched on. It reads from this store, so it comes later.
    """

    def __init__(
        self,
        store: Store,
        on_written: Callable[[list[str]], object],
        on_fault: Callable[[StorageFault], object],
        restored: RestoredRows | None = None,
    ) -> None:
        self._encode_open: Callable[[Row], bytes] = encode if restored is None else restored.encode
        self._decode_open: Callable[[bytes], Row] = decode_row if restored is None else restored.decode
        self._store = store
        self._on_written = on_written
        self._on_fault = on_fault
        self.buffer = WriteBuffer(store, self._begin_write, self._on_lost)
        self.open: dict[str, Row] = {}
        self._open_ids: dict[str, tuple[str, ...]] = {}  # by id: the keys in ``open``
        self.keys_by_sum: dict[int, str] = {}  # of ``open``; see ``fingerprints``
        self.unreadable: set[str] = set()  # keys whose header the disk has damaged
        self.successors: list[bytes] = []
        self._recent: BoundedDict[str, Row] = BoundedDict(RECENT_MAX)
        self._changed: dict[str, None] = {}  # since the last write began
        self._sealing: dict[str, tuple[str, ...]] = {}  # by id: the keys that were sealed since then
        self._sealing_now: dict[str, tuple[str, ...]] = {}  # and those in the write under way
        self._removals = Removals()
        self.index = SealedIndex(store, self.buffer)
        self.archive: RecordArchive | None = None

    async def load(self) -> None:
        """Read the open records. Damaged ones are left out, and come back from other keepers."""
        rows = {row.header.key: row async for row in self._rows("o/", self._decode_open)}
        with suppress(StorageFault):
            self.successors = await self._store.get(SUCCESSORS_KEY, [])
        await self._removals.load(self._store)
        self.open = {}
        self._open_ids = {}
        self.keys_by_sum = {}
        for row in rows.values():
            self._keep_open(row)

    @property
    def was_used(self) -> bool:
        """Whether it holds a record, or has held one."""
        return bool(self.open or self.index.by_keepers or self._removals)

    # -- reading -----------------------------------------------------------------------------------------------------

    def in_memory(self, key: str) -> Row | None:
        """Return the copy under ``key`` if it is open, or was sealed or read recently."""
        return self.open.get(key) or self._recent.get(key)

    async def row(self, key: str) -> Row | None:
        """Return the copy under ``key``, if there is one that can be read."""
        row = self.in_memory(key)
        if row is None and self.index.may_have(id_of(key)):
            row = await self._read_sealed(key)
            if row is not None:
                self._recent[row.header.key] = row
        return row

    async def _read_sealed(self, key: str) -> Row | None:
        try:
            raw = await self.buffer.get(f"c/{key}")
        except StorageFault:
            self.unreadable.add(key)
            return None
        return None if raw is None else decode_row(raw)

    async def find(self, id: str) -> list[Header]:
        """Return all copies under an id. Raises ``StorageFault``."""
        found = {key: self.open[key].header for key in self._open_ids.get(id, ())}
        if self.index.may_have(id):
            on_disk = [row.header.key async for row in self.sealed_rows(f"{id}/")]
            # A record that was just sealed is neither open nor on disk. If it were missed, its id would seem unused.
            for key in (*on_disk, *self._sealing.get(id, ()), *self._sealing_now.get(id, ())):
                row = await self.row(key)
                if row is not None:
                    found[key] = row.header
        return list(found.values())

    def sealed_rows(self, prefix: str = "") -> AsyncIterator[Row]:
        """Yield the sealed records on disk, without damaged ones."""
        return self._rows(f"c/{prefix}")

    async def _rows(self, prefix: str, decode: Callable[[bytes], Row] = decode_row) -> AsyncIterator[Row]:
        scan = self._store.scan(prefix)
        try:
            async for _, value in scan:
                yield decode(value)
        except StorageFault:
            self.unreadable.update(disk_key.partition("/")[2] for disk_key in scan.damaged)

    async def line(self, row: Row, seq: int) -> Line:
        """Return one line of a copy. Raises ``StorageFault`` if the disk has damaged it."""
        if row.lines:
            return row.lines[seq - 1]
        raw = await self.buffer.get(_line_key(row.header.key, seq))
        if raw is None:
            raise StorageFault(f"the task record {row.header.id} is corrupt on this disk: entry {seq} is missing")
        return decode_line(raw)

    def was_removed(self, key: str) -> bool:
        """Whether this node may have removed the record, or one that ran in its place. There are false positives."""
        return self._removals.covers(key)

    # -- changing ----------------------------------------------------------------------------------------------------

    def put(self, before: Row | None, header: Header, lines: Sequence[Line] = ()) -> Row:
        """Replace the copy ``before``. ``lines`` are the last ones that ``header`` counts."""
        key = header.key
        kept = header.seq - len(lines)
        inline: list[Line] = []
        is_large = before is not None and before.header.seq > 0 and not before.lines
        if is_large:
            self.put_lines(key, kept, lines)
        else:
            if before is not None:
                inline += before.lines[:kept]
            inline += lines
            if len(inline) > SMALL_LINES or sum([len(line.body) for line in inline]) > SMALL_BYTES:
                self.put_lines(key, 0, inline)
                inline = []
        row = Row(header, inline)
        self.unreadable.discard(key)
        if header.is_sealed:
            self._seal(before, row)
        else:
            self.buffer.set(f"o/{key}", self._encode_open(row))
            self._keep_open(row)
        if before is not None and not before.lines:
            self._remove_lines(key, header.seq, before.header.seq)
        self._changed[key] = None
        if self.archive is not None and (header.is_sealed or header.committed >= header.seq):
            self.archive.on_committed(row)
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
            self.keys_by_sum[key_sum(key)] = key
            id = row.header.id
            self._open_ids[id] = (*self._open_ids.get(id, ()), key)
        self.open[key] = row

    def _close(self, header: Header) -> None:
        if self.open.pop(header.key, None) is not None:
            self.buffer.set(f"o/{header.key}", REMOVED)
            self.keys_by_sum.pop(key_sum(header.key), None)
            id = header.id
            others = tuple(key for key in self._open_ids.pop(id) if key != header.key)
            if others:
                self._open_ids[id] = others

    def _seal(self, before: Row | None, row: Row) -> None:
        header = row.header
        if before is not None and before.header.is_sealed:
            self._remove_from_index(before.header)
        # The index is written before the record and removed after it. A record that it lacks would never expire.
        name, entry = entry_of(header)
        self.index.add(name, entry)
        self.buffer.set(f"c/{header.key}", encode(row))
        self._recent[row.header.key] = row
        # The open copy is removed last, so that a crash leaves at least one of the two.
        self._close(header)
        id = header.id
        self._sealing[id] = (*self._sealing.get(id, ()), header.key)

    def remove(self, row: Row) -> None:
        self._remove(row)
        if row.header.is_sealed:
            self._remove_from_index(row.header)

    def _remove_from_index(self, header: Header) -> None:
        name, entry = entry_of(header)
        self.index.remove(name, entry, header.until_ms)

    def _remove(self, row: Row) -> None:
        header = row.header
        key = header.key
        self._removals.add(header)
        if header.is_sealed:
            self.buffer.set(f"c/{key}", REMOVED)
            self._recent.pop(key, None)
        self._close(header)
        if not row.lines:
            self._remove_lines(key, 0, header.seq)
        self._changed[key] = None
        self.buffer.flush()

    def set_successors(self, members: list[bytes]) -> None:
        """Remember which members stayed when this node stopped: they may hold the only copies of records.

        After a stop of the whole mesh this shows which node stopped last (Skeen, "Determining the last process to
        fail", 1985).
        """
        if members != self.successors:
            self.successors = members
            self.buffer.set(SUCCESSORS_KEY, members or REMOVED)
            self.buffer.flush()

    async def forget(self, name: str, until_ms: int) -> None:
        """Remove the sealed record that the index has under ``name``, also if the disk has damaged a part of it."""
        key = key_of(name)
        row = await self._read_sealed(key)
        entry = await self.index.get(name)
        if row is not None:
            self._remove(row)
        elif key in self.unreadable and key not in self.open:
            self.unreadable.discard(key)
            self._removals.add_key(key)
            self.buffer.set(f"c/{key}", REMOVED)
            # Without the header, the number of lines is unknown.
            with suppress(StorageFault):
                async for line_key, _ in self._store.scan(f"e/{key}/"):
                    self.buffer.set(line_key, REMOVED)
        self.index.remove(name, entry, until_ms)
        self.buffer.flush()

    # -- writing -----------------------------------------------------------------------------------------------------

    async def probe(self) -> None:
        """Test whether the disk accepts a write. Raises ``StorageFault``."""
        await self._store.update({"probe": bytes(PROBE_BYTES)})
        await self._store.delete("probe")

    def _begin_write(self) -> Callable[[dict[str, Any]], object]:
        self._sealing_now = self._sealing
        self._sealing = {}
        for name, table in self._removals.take_changes():
            # This goes first. If a crash left a removal without it, this node would take an outdated copy back from
            # another keeper, and a finished task would run again.
            self.buffer.set(name, table, first=True)
        changed = list(self._changed)
        self._changed = {}
        return partial(self._end_write, changed)

    def _end_write(self, changed: list[str], _: dict[str, Any]) -> None:
        self._sealing_now = {}
        self._on_written(changed)

    async def _on_lost(self, fault: StorageFault) -> None:
        """Return to what is on disk after a failed write, or the keeper would answer with lines that it has lost."""
        self._on_fault(fault)
        self._changed = {}
        self._recent.clear()
        self._sealing = {}
        self._sealing_now = {}
        self.index.reset()
        await self.load()


def _line_key(key: str, seq: int) -> str:
    return f"e/{key}/{seq:010d}"
