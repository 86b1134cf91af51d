"""The on-disk store for this node's blob copies. Each is a record, which is open until its upload is complete.

Open records are also in memory. Tombstones stay for good, so they are only on disk. A change is visible at once, and is
acknowledged when it is on disk. All changes that are made during one commit go into the next.

    o/ID, c/ID     an open, a closed record: its header, and its entries while they are few and small
    d/ID           the tombstone of a deleted blob
    e/ID/SEQ       an entry of a larger one
    p/ID/…, r/ID/… the tokens of a blob with many references (``token_rows.py``)
    x/SECOND/…     closed records that may be forgotten then
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.blobs.log import FIRST, FOREVER_MS, is_tombstone, puts_of, tombstone
from gossamer.mesh.extensions.blobs.token_rows import TokenRows
from gossamer.mesh.extensions.blobs.wire import Header, Line, Row, decode_line, decode_row, encode
from gossamer.mesh.extensions.storage.clock_steps import KeeperClock
from gossamer.mesh.extensions.storage.id_filter import IdFilter
from gossamer.mesh.extensions.storage.write_buffer import REMOVED, WriteBuffer
from gossamer.mesh.state.store import Store
from gossamer.transport.bounded_dict import BoundedDict

LINE_BYTES = 40  # at most, of an encoded entry without its body and the id of its owner
LIST_MAX = 400  # closed records in one value: 64 KiB at most
SMALL_BYTES = 1024  # size of all entries: up to that a record is one value on disk …
SMALL_ENTRIES = 6  # … and up to this many entries, since each change rewrites all of them
READ_MAX = 1000  # closed records whose entries stay cached after a read
TOMBSTONES_PER_PAGE = 250  # read in one turn of the event loop
RECORD_BYTES = 512  # counted for each record beside its data, so that the limit also bounds their number
HIGH_WATER = 0.9  # fraction of the limit: the rest is for new blobs and last copies

log = logging.getLogger("gossamer.keepers")


class RecordStore:
    """Stores each blob as a record.

    ``on_written`` is called after each commit with the changed headers. ``life`` must differ at each start.
    ``on_damage`` is called with the id of a record that is found damaged.
    """

    def __init__(
        self,
        store: Store,
        on_written: Callable[[Iterable[Header]], object],
        clock: KeeperClock,
        bytes_max: int,
        *,
        on_damage: Callable[[], object],
        on_tombstone: Callable[[], object],
    ) -> None:
        self._store = store
        self._on_written = on_written
        self._on_damage = on_damage  # ``damaged`` has grown
        self._on_tombstone = on_tombstone  # one was restored, which other members may lack
        self._clock = clock
        self._life = clock.now_ms()
        self._bytes_max = bytes_max
        self._size = 0
        self.sizes: dict[str, int] = {}  # bytes by record, without tombstones
        self.used: dict[str, float] = {}  # when one was last read or written since the start, in loop time
        self._resized: set[str] = set()  # since the last commit began …
        self._committing: set[str] = set()  # … and in it
        self.damaged: set[str] = set()  # records of which a part cannot be read
        self._open: dict[str, Header] = {}
        self._small: dict[str, list[Line]] = {}  # all entries of open records that are one value
        # The same for closed records that were read recently.
        self._small_read: BoundedDict[str, list[Line]] = BoundedDict(READ_MAX)
        self._changed: dict[str, Header] = {}  # since the last commit began
        self._ends: dict[int, list[str]] = defaultdict(list)  # closed since then, by the second of their expiry
        self.buffer = WriteBuffer(store, self._on_commit, self._on_lost)
        self.tokens = TokenRows(store, self.buffer)
        self._commits = 0
        self._is_loaded = False
        self._closed_ids = IdFilter()
        self._has_all_ids = False  # true once all on disk were counted

    async def load(self) -> None:
        """Load the open records from disk."""
        async for row in self._rows("o/"):
            if is_tombstone(row.header):  # formats before 7 keep them here, with an expiry
                self._put_tombstone(tombstone(row.header.id, row.header.copies, puts_of(row.header)))
                self.buffer.flush()
            elif row.header.id not in self._open:
                self._open[row.header.id] = row.header
                if row.lines:
                    self._small[row.header.id] = row.lines
        self._is_loaded = True

    async def count(self) -> None:
        """Note the ids of the closed records, and count the bytes of all records."""
        with suppress(StorageFault):
            async for key, _ in self._store.scan("c/"):
                self._closed_ids.add(key.removeprefix("c/"))
            self._has_all_ids = self._is_loaded
        async for header in self.headers():
            if header.id not in self.sizes:
                self._resize(header.id, header)

    # -- capacity ------------------------------------------------------------------------------------------------------

    @property
    def _used_bytes(self) -> int:
        return self._size + len(self.sizes) * RECORD_BYTES

    def has_space(self, more: int, share: float = 1.0) -> bool:
        """Whether ``more`` bytes fit into that share of the limit."""
        return self._used_bytes + more <= self._bytes_max * share

    @property
    def excess(self) -> int:
        """The bytes of closed records above ``HIGH_WATER`` of the limit. Uploads may fail, so they do not count."""
        if self.has_space(0, HIGH_WATER):
            return 0
        uploaded = sum(upload.size + RECORD_BYTES for upload in self._open.values())
        return max(0, self._used_bytes - uploaded - int(self._bytes_max * HIGH_WATER))

    def use(self, id: str, now: float) -> None:
        """Record the time of a read or write."""
        if id in self.sizes:
            self.used[id] = now

    def _resize(self, id: str, header: Header | None) -> None:
        self._size -= self.sizes.pop(id, 0)
        if header is None or is_tombstone(header):
            self.used.pop(id, None)
        else:
            self.sizes[id] = header.size
            self._size += header.size

    # -- damage ------------------------------------------------------------------------------------------------------

    def report_damage(self, id: str) -> None:
        if id not in self.damaged:
            log.warning("the copy of %r on this disk is damaged; it is repaired from other members", id)
            self.damaged.add(id)
            self._on_damage()

    async def has_damaged_header(self, id: str) -> bool:
        """Whether it was closed here, and its header cannot be read."""
        try:
            await self.buffer.get(f"c/{id}")
        except StorageFault:
            return True
        return False

    async def _rows(self, prefix: str) -> AsyncIterator[Row]:
        scan = self._store.scan(prefix)
        try:
            async for _, value in scan:
                yield decode_row(value)
        except StorageFault:
            for key in scan.damaged:
                self.report_damage(key.removeprefix(prefix))

    # -- reading -----------------------------------------------------------------------------------------------------

    def open(self) -> Iterator[Header]:
        return iter([*self._open.values()])

    async def headers(self) -> AsyncIterator[Header]:
        """All blobs and uploads, as they are on disk, without those that are damaged."""
        for prefix in ("o/", "c/"):
            async for row in self._rows(prefix):
                self._correct(row.header)
                yield row.header

    async def tombstones(self, after: str = "") -> AsyncGenerator[Header]:
        """The tombstones on disk whose ids follow ``after``, in their order. Damaged ones are left out."""
        while page := self._store.page(f"d/{after}\0", "d0", TOMBSTONES_PER_PAGE):
            for _, value in page:
                header = decode_row(value).header
                after = header.id
                yield header
            await asyncio.sleep(0)

    async def header(self, id: str) -> Header | None:
        """The record, or None if it is not kept here or its header is damaged."""
        header = await self._stored_header(id)
        if header is not None:
            self._correct(header)
        return header

    def _correct(self, header: Header) -> bool:
        """Extend a closed record's expiry by the time that a clock jump has skipped. Returns whether it changed."""
        if not header.closed_ms or header.until_ms == FOREVER_MS:
            return False
        skipped_ms = self._clock.skipped_ms(header.closed_ms)
        if skipped_ms:
            header.closed_ms = self._clock.now_ms()
            header.until_ms = min(header.until_ms + skipped_ms, FOREVER_MS)
        return skipped_ms > 0

    async def _stored_header(self, id: str) -> Header | None:
        if (header := self._open.get(id)) is not None:
            return header
        may_be_closed = not self._has_all_ids or id in self._closed_ids
        try:
            raw = await self.buffer.get(f"c/{id}") if may_be_closed else None
            if raw is None and not self._is_loaded:
                raw = await self.buffer.get(f"o/{id}")
            if raw is None:
                raw = await self.buffer.get(f"d/{id}")
        except StorageFault:
            self.report_damage(id)
            return None
        if raw is None:
            return None
        row = decode_row(raw)
        if row.lines:
            self._small_read.set_newest(id, row.lines)
        return row.header

    async def find_line(self, id: str, seq: int) -> Line | None:
        """Return one entry if it is stored and intact, even if the header is damaged. Call ``header`` first."""
        lines = self._small.get(id) or self._small_read.get(id)
        if lines is not None and seq <= len(lines):
            return lines[seq - 1]
        try:
            raw = await self.buffer.get(_key(id, seq))
        except StorageFault:
            self.report_damage(id)
            return None
        return None if raw is None else decode_line(raw)

    async def line(self, id: str, seq: int) -> Line:
        """One entry, of a record whose header was read. Raises ``StorageFault``."""
        line = await self.find_line(id, seq)
        if line is None:
            self.report_damage(id)
            raise StorageFault(f"entry {seq} of the record {id!r} cannot be read on this disk")
        return line

    async def lines(self, header: Header, after: int, bytes_max: int, last: int) -> list[Line]:
        """Return the entries after ``after`` up to ``last`` that fit into ``bytes_max`` of a message."""
        found: list[Line] = []
        for seq in range(after + 1, last + 1):
            line = await self.line(header.id, seq)
            bytes_max -= encoded_size(line)
            if bytes_max < 0:
                break
            found.append(line)
        return found

    # -- changing ----------------------------------------------------------------------------------------------------

    def put(self, header: Header, had: int, after: int = 0, lines: Sequence[Line] = ()) -> None:
        """Store ``header``, and ``lines`` after the entry ``after``. ``had`` is the previous number of entries."""
        id = header.id
        header = self.tokens.save(header)
        if is_tombstone(header):
            self._put_tombstone(header)
            return
        known = self._small.pop(id, None) or self._small_read.pop(id, None)
        # A closed record has at least two entries, and an open one is in memory.
        replaces_tombstone = had == 1 and id not in self._open and self._is_loaded
        if replaces_tombstone:
            known = [FIRST]
            had = 0
        small = [] if known is None else known
        if known is not None or not had:
            small = [*small[:after], *lines] if lines else small[: header.seq]
            if header.size > SMALL_BYTES or header.seq > SMALL_ENTRIES:
                self._put_lines(id, 0, small)
                small = []
        else:
            self._put_lines(id, after, lines)
            for seq in range(header.seq + 1, had + 1):
                self.buffer.set(_key(id, seq), REMOVED)
        row = encode(Row(header, small))
        if not header.closed_ms:
            if had and id not in self._open:  # a better copy replaces a closed one
                self._remove_closed(id)
            self._open[id] = header
            if small:
                self._small[id] = small
            self.buffer.set(f"o/{id}", row)
        else:
            was_open = self._open.pop(id, None) is not None
            if was_open:
                self.buffer.set(f"o/{id}", REMOVED)
            if was_open or not had or not self._is_loaded:
                self._closed_ids.add(id)
            if was_open or not had:
                self.damaged.discard(id)
            self.buffer.set(f"c/{id}", row)
            if header.until_ms < FOREVER_MS:
                self._ends[header.until_ms // 1000].append(id)
        if replaces_tombstone:
            self.buffer.set(f"d/{id}", REMOVED)
        self._changed[id] = header
        self._resized.add(id)
        self._resize(id, header)

    def _put_tombstone(self, header: Header) -> None:
        self.buffer.set(f"d/{header.id}", encode(Row(header, [FIRST])))
        self.buffer.set(f"o/{header.id}", REMOVED)
        self._changed[header.id] = header

    def replace_line(self, id: str, seq: int, line: Line) -> None:
        """Write an entry of a large record again."""
        self._put_lines(id, seq - 1, [line])

    def _put_lines(self, id: str, after: int, lines: Sequence[Line]) -> None:
        for seq, line in enumerate(lines, after + 1):
            self.buffer.set(_key(id, seq), encode(line))

    def remove(self, header: Header) -> None:
        id = header.id
        if (self._small.pop(id, None) or self._small_read.pop(id, None)) is None:
            for seq in range(1, header.seq + 1):
                self.buffer.set(_key(id, seq), REMOVED)
        if header.closed_ms:
            self._remove_closed(id)
        elif is_tombstone(header):
            self.buffer.set(f"d/{id}", REMOVED)
        self._remove_rest(id)

    def expire(self, header: Header) -> None:
        """Remove a record whose time is over. A blob that replaced a tombstone leaves that tombstone."""
        self.remove(header)
        puts = puts_of(header)
        if puts.last_delete or puts.released:
            remains = tombstone(header.id, header.copies, puts)
            if header.rest is not None:
                remains.rest = self.tokens.end_puts(header.id, header.rest)
            self._put_tombstone(remains)
            self._on_tombstone()
        elif header.rest is not None:
            self.tokens.clear(header.id)

    async def purge(self, id: str) -> None:
        """Remove a record, including the entries that a damaged header has left behind."""
        keys = [f"c/{id}", f"d/{id}"]
        scan = self._store.scan(f"e/{id}/")
        if id in self.damaged:
            with suppress(StorageFault):
                async for key, _ in scan:
                    keys.append(key)
            keys += scan.damaged
        if (header := await self.header(id)) is not None:
            self.remove(header)
        for key in keys:
            self.buffer.set(key, REMOVED)
        self._remove_rest(id)

    def _remove_closed(self, id: str) -> None:
        self.buffer.set(f"c/{id}", REMOVED)
        if self._has_all_ids:
            self._closed_ids.remove(id)

    def _remove_rest(self, id: str) -> None:
        self.buffer.set(f"o/{id}", REMOVED)
        self._open.pop(id, None)
        self.damaged.discard(id)
        self._resized.add(id)
        self._resize(id, None)
        self.buffer.flush()

    async def forget(self, now_ms: int) -> None:
        """Remove expired records."""
        scan = self._store.scan("x/")
        try:
            async for key, ids in scan:
                second = int(key.split("/")[1])
                if second * 1000 + 999 > now_ms:
                    return
                for id in ids:
                    header = await self._stored_header(id)
                    if header is None or not header.closed_ms or header.until_ms // 1000 != second:
                        continue
                    if self._correct(header):
                        self.put(header, header.seq)
                    else:
                        self.expire(header)
                self.buffer.set(key, REMOVED)
                await self.buffer.written()
        except StorageFault:  # a sweep finds the records that a damaged list named
            for key in scan.damaged:
                self.buffer.set(key, REMOVED)
                self.buffer.flush()

    def is_over(self, until_ms: int, now_ms: int) -> bool:
        """Whether a closed record that expires at ``until_ms`` is no longer kept here."""
        return until_ms <= now_ms

    # -- writing -----------------------------------------------------------------------------------------------------

    def _on_commit(self) -> Callable[[dict[str, Any]], object]:
        for second, ids in self._ends.items():
            for at in range(0, len(ids), LIST_MAX):
                self._commits += 1
                self.buffer.set(f"x/{second:012d}/{self._life}-{self._commits}", ids[at : at + LIST_MAX])
        self._ends.clear()
        self._committing = self._resized
        self._resized = set()
        changed = self._changed
        self._changed = {}
        return lambda written: self._on_written(changed.values())

    async def _on_lost(self, _: StorageFault) -> None:
        """Discard the changes of a failed commit, and those that depend on them."""
        self._changed = {}
        self._open = {}
        self._small = {}
        self._small_read.clear()
        self._is_loaded = False
        self._has_all_ids = False  # removals may have failed, so the filter is not used until the next start
        self._ends.clear()
        await self.load()
        for id in sorted(self._committing | self._resized):
            self._resize(id, await self.header(id))


def encoded_size(line: Line) -> int:
    """Return an upper bound for the bytes that ``line`` takes in a message."""
    return len(line.body) + len(line.epoch[1].encode()) + LINE_BYTES


def _key(id: str, seq: int) -> str:
    return f"e/{id}/{seq:010d}"
