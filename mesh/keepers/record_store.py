"""The records that this node stores for the mesh, on disk, and open ones also in memory.

What a question changes is in memory at once and on disk soon after; its answer goes out only then. Everything that
changes while a commit is under way is in the next one.

    o/ID, c/ID     an open, a closed record: its header, and its entries while they are few and small
    e/ID/SEQ       an entry of a larger one
    x/SECOND/…     closed records that may be forgotten then
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from mesh import StorageFault, Store
from mesh.keepers.id_filter import IdFilter
from mesh.keepers.wire import Header, Line, Row, decode_line, decode_row, encode
from mesh.keepers.write_buffer import REMOVED, WriteBuffer

SPARE_BYTES = 32  # of a record on disk beside its key and value
LIST_MAX = 400  # closed records in one value: 64 KiB at most
SMALL_BYTES = 1024  # of all entries: up to that a record is one value on disk …
SMALL_ENTRIES = 6  # … and that many entries: each change writes them anew
READ_MAX = 1000  # closed records whose entries are remembered since they were read
NEARLY = 0.9  # of the limit: from here on copies go that others have too …
SPARE = 0.8  # … until so much of it is used
FOREVER_MS = (1 << 53) - 1


class RecordStore:
    """``on_written`` is called with what changed, once that is on disk, and with all that was written, by key.
    ``life`` is another one at each start."""

    def __init__(
        self, store: Store, on_written: Callable[[dict[str, Header], dict[str, Any]], object], life: int,
        bytes_max: int | None = None,
    ) -> None:  # fmt: skip
        self._store, self._on_written, self._life, self._bytes_max = store, on_written, life, bytes_max
        self._size = 0
        self.sizes: dict[str, int] = {}  # bytes by record, where they are limited
        self.used_ms: dict[str, int] = {}  # when one was last read, since the start
        self._open: dict[str, Header] = {}
        self._small: dict[str, list[Line]] = {}  # all entries of open records that are one value …
        self._small_read: dict[str, list[Line]] = {}  # … and of closed ones that were looked at of late
        self._changed: dict[str, Header] = {}  # since the last commit began
        self._ends: dict[int, list[str]] = defaultdict(list)  # closed since then, by the second when they may go
        self.buffer = WriteBuffer(store, self._on_commit, self._on_lost)
        self._commits = 0
        self._is_loaded = False
        self.former: set[str] = set()  # records that were open on disk at the start
        self.closed = 0  # closed records …
        self._closed_ids, self._has_all_ids = IdFilter(), False  # … and their ids, once all on disk were counted
        self.forgotten_ms = 0  # those that end before were forgotten for lack of room

    async def load(self) -> None:
        """Read what is open from disk."""
        with suppress(StorageFault):  # it names those that are damaged: they come from other keepers
            async for _, value in self._store.scan("o/"):
                row = decode_row(value)
                if row.header.id not in self._open:
                    self._open[row.header.id] = row.header
                    self.former.add(row.header.id)
                    if row.lines:
                        self._small[row.header.id] = row.lines
        self._is_loaded = True

    async def count(self) -> None:
        """Count what is closed, and how much there is where that is limited."""
        self.closed = 0
        with suppress(StorageFault):
            async for key, _ in self._store.scan("c/"):
                self.closed += 1
                self._closed_ids.add(key.removeprefix("c/"))
            self._has_all_ids = self._is_loaded
        if self._bytes_max is not None:
            self.sizes = {each.id: each.size async for each in self.headers()}
            self._size = sum(self.sizes.values())

    # -- room --------------------------------------------------------------------------------------------------------

    def has_room(self, more: int) -> bool:
        """Whether so many bytes can be taken."""
        return self._bytes_max is None or self._size + more <= self._bytes_max

    @property
    def is_nearly_full(self) -> bool:
        """Whether it is time to let others keep what they have too."""
        return self._bytes_max is not None and self._size > self._bytes_max * NEARLY

    @property
    def has_spare(self) -> bool:
        """Whether enough of them went."""
        return self._bytes_max is None or self._size < self._bytes_max * SPARE

    def use(self, id: str, now_ms: int) -> None:
        """It was read."""
        if self._bytes_max is not None:
            self.used_ms[id] = now_ms

    # -- reading -----------------------------------------------------------------------------------------------------

    def open(self) -> Iterator[Header]:
        """Records that are not closed."""
        return iter([*self._open.values()])

    def opened(self, id: str) -> Header | None:
        """The record, if it is open and kept here."""
        return self._open.get(id)

    async def headers(self) -> AsyncIterator[Header]:
        """All records, as they are on disk, without those that are damaged."""
        for prefix in ("o/", "c/"):
            with suppress(StorageFault):
                async for _, value in self._store.scan(prefix):
                    yield decode_row(value).header

    async def header(self, id: str) -> Header | None:
        """The record, or None if it is not kept here."""
        if (header := self._open.get(id)) is not None:
            return header
        if self._has_all_ids and id not in self._closed_ids:
            return None
        raw = await self.buffer.get(f"c/{id}")
        if raw is None and not self._is_loaded:
            raw = await self.buffer.get(f"o/{id}")
        if raw is None:
            return None
        row = decode_row(raw)
        if row.lines:
            self._small_read.pop(id, None)
            self._small_read[id] = row.lines
            if len(self._small_read) > READ_MAX:
                del self._small_read[next(iter(self._small_read))]
        return row.header

    def small(self, id: str) -> Sequence[Line]:
        """All entries of an open record, if they are few and small; else none."""
        return self._small.get(id, ())

    async def line(self, id: str, seq: int) -> Line:
        """One entry, of a record whose header was read. Raises ``StorageFault``."""
        lines = self._small.get(id) or self._small_read.get(id)
        if lines is not None:
            return lines[seq - 1]
        raw = await self.buffer.get(_key(id, seq))
        if raw is None:
            raise StorageFault(f"entry {seq} of the record {id!r} is missing on this disk")
        return decode_line(raw)

    async def lines(self, header: Header, after: int, bytes_max: int, last: int) -> list[Line]:
        """Entries behind ``after`` up to ``last``, of at most so many bytes."""
        found: list[Line] = []
        for seq in range(after + 1, last + 1):
            line = await self.line(header.id, seq)
            bytes_max -= len(line.body) + SPARE_BYTES
            if bytes_max < 0:
                break
            found.append(line)
        return found

    # -- changing ----------------------------------------------------------------------------------------------------

    def put(self, header: Header, had: int, after: int = 0, lines: Sequence[Line] = ()) -> None:
        """Keep ``header`` as it is now, with ``lines`` behind ``after``. Its log had so many entries before."""
        id = header.id
        known = self._small.pop(id, None) or self._small_read.pop(id, None)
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
            self._open[id] = header
            if small:
                self._small[id] = small
            self.buffer.set(f"o/{id}", row)
        else:
            was_open = self._open.pop(id, None) is not None
            if was_open:
                self.buffer.set(f"o/{id}", REMOVED)
            if was_open or not had or not self._is_loaded:
                self.closed += 1
                self._closed_ids.add(id)
            self.buffer.set(f"c/{id}", row)
            if header.until_ms < FOREVER_MS:
                self._ends[header.until_ms // 1000].append(id)
        self._changed[id] = header
        if self._bytes_max is not None:
            self._size += header.size - self.sizes.get(id, 0)
            self.sizes[id] = header.size

    def _put_lines(self, id: str, after: int, lines: Sequence[Line]) -> None:
        for seq, line in enumerate(lines, after + 1):
            self.buffer.set(_key(id, seq), encode(line))

    def remove(self, header: Header) -> None:
        """Forget it."""
        id = header.id
        self._size -= self.sizes.pop(id, 0)
        self.used_ms.pop(id, None)
        self._open.pop(id, None)
        if (self._small.pop(id, None) or self._small_read.pop(id, None)) is None:
            for seq in range(1, header.seq + 1):
                self.buffer.set(_key(id, seq), REMOVED)
        self.buffer.set(f"{'c' if header.closed_ms else 'o'}/{id}", REMOVED)
        if header.closed_ms:
            self.closed -= 1
            if self._has_all_ids:
                self._closed_ids.remove(id)
        self.buffer.flush()

    async def forget(self, now_ms: int, closed_max: int) -> None:
        """Remove closed records whose time is over, and the next ones while there are more than so many."""
        async for key, ids in self._store.scan("x/"):
            second = int(key.split("/")[1])
            if second * 1000 + 999 > now_ms:
                if self.closed <= closed_max:
                    return
                self.forgotten_ms = max(self.forgotten_ms, second * 1000 + 999)
            for id in ids:
                header = await self.header(id)
                if header is not None and header.closed_ms and header.until_ms // 1000 == second:
                    self.remove(header)
            self.buffer.set(key, REMOVED)
            await self.buffer.written()

    def is_over(self, until_ms: int, now_ms: int) -> bool:
        """Whether a closed record that may be forgotten then is not kept here any more."""
        return until_ms <= max(now_ms, self.forgotten_ms)

    # -- writing -----------------------------------------------------------------------------------------------------

    def _on_commit(self) -> Callable[[dict[str, Any]], object]:
        for second, ids in self._ends.items():
            for at in range(0, len(ids), LIST_MAX):
                self._commits += 1
                self.buffer.set(f"x/{second:012d}/{self._life}-{self._commits}", ids[at : at + LIST_MAX])
        self._ends.clear()
        changed, self._changed = self._changed, {}
        return partial(self._on_written, changed)

    async def _on_lost(self, _: StorageFault) -> None:
        """A commit failed: forget what it held, and what followed from it."""
        self._changed, self._open = {}, {}
        self._small, self._small_read, self._is_loaded = {}, {}, False
        self._has_all_ids = False  # what was to be removed is still there: the disk is asked until the next start
        self._ends.clear()
        await self.load()


def _key(id: str, seq: int) -> str:
    return f"e/{id}/{seq:010d}"
