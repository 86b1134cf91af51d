"""Copies the finished tasks that this node stores, and the calls that it serves, into its local archive.

A finished task's record is only appended to a list, which is written in batches. That list is lost in a crash, but the
records are still on the keeper's disk. So after each start they are compared with the archive (a sweep), and the keeper
deletes no record before it is archived.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec
from msgspec import Struct

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.base.setting_names import how_to_set
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.index import END, FIRST, ended_ms_of, key_of
from gossamer.mesh.extensions.records.keeper import Keeper
from gossamer.mesh.extensions.records.wire import Kind, Row
from gossamer.mesh.extensions.tasks.journal.entries import Ended, decode
from gossamer.mesh.integrations.archive.interface import valid_time
from gossamer.mesh.integrations.archive.items import ArchivedJournal, Item, encode, holders_of, row_id_of
from gossamer.mesh.integrations.archive.local import BATCH_BYTES, LocalArchive
from gossamer.mesh.integrations.archive.losses import Losses

WRITE_AFTER_S = 0.5  # delay from the first item of a batch to its write
WRITE_EVERY_S = 5.0  # at most, unless a database waits for them: a commit costs as much as a hundred items
PRUNE_EVERY_S = 600.0  # by age. The size is checked after each write
SWEEP_PAUSE_S = 0.01  # after each page of the keeper's index, which takes about 2 ms
RECORDS_MAX = 100_000  # queued records; further ones are left to a sweep
WAITING_BYTES_MAX = 64 << 20  # size of the queue; further calls are lost, and further tasks are left to a sweep
ITEM_OVERHEAD_BYTES = 300  # in memory, beside its body
JOURNAL_BYTES_MAX = 4 << 20  # a longer journal has only its beginning and end archived
YIELD_EVERY = 256  # records or lines that are read in one iteration of the event loop
DISKLESS_BYTES_MAX = 64 << 20  # size of an archive in memory
CACHED_MAX = 1024  # sets of keepers, and names of nodes

ENTRY = Kind.ENTRY  # a member of an enum is slow to look up

log = logging.getLogger("gossamer.archive")


class _End(Struct, frozen=True, gc=False):
    """The fields that the archive decodes from the head of a task record."""

    name: str = ""
    namespace: str = ""
    state: str = ""
    at_ms: int = 0
    ended_ms: int | None = None
    owner: str = ""
    next_undo: str | None = None


_decode_end = msgspec.msgpack.Decoder(_End).decode


class Collector:
    """Writes to the local archive in batches. ``on_written`` is called when the archive has new items."""

    def __init__(self, context: Context, local: LocalArchive, losses: Losses) -> None:
        self._context, self._local, self._losses, self._config = context, local, losses, context.config.archive
        self.on_written: Callable[[], object] | None = None
        self._keeper: Keeper | None = None
        self._records = deque[Row]()
        self._items: list[Item] = []
        self._waiting_bytes = 0
        self._has_work, self._has_batch, self._lock = asyncio.Event(), asyncio.Event(), asyncio.Lock()
        self._wants_sweep, self._is_swept = asyncio.Event(), asyncio.Event()
        self._is_swept.set()
        self._is_failing = False
        self._holders: dict[tuple[bytes, ...], bytes] = {}
        self._names: dict[str, str] = {}
        self._bytes_max = self._config.bytes_max
        if not context.peers[context.id].has_disk:
            self._bytes_max = min(self._bytes_max, DISKLESS_BYTES_MAX)

    def watch(self, keeper: Keeper) -> None:
        """Archive the tasks of this keeper."""
        self._keeper = keeper
        keeper.store.archive = self
        self._sweep_soon()

    def on_committed(self, row: Row) -> None:
        if len(self._records) < RECORDS_MAX:
            self._records.append(row)
            self._has_work.set()
        else:
            self._sweep_soon()

    def add(self, item: Item) -> None:
        """Queue an item for the next batch."""
        if self._waiting_bytes > WAITING_BYTES_MAX:
            self._losses.add(1, "the write queue of this node's archive is full. Check its disk")
            self._sweep_soon()
        else:
            self._items.append(item)
            self._waiting_bytes += ITEM_OVERHEAD_BYTES + len(item.body)
            self._has_work.set()
            if self._waiting_bytes > BATCH_BYTES:
                self._has_batch.set()

    def fill(self) -> tuple[int, int]:
        """The bytes that wait, and their limit."""
        return self._waiting_bytes, WAITING_BYTES_MAX

    @property
    def _oldest_ms(self) -> int:
        """The retention cutoff: an item that ended earlier would be pruned at once."""
        now_ms = self._context.now_ms()
        return max(self._expired_ms(), min(self._local.pruned_ms + 1, now_ms))

    def _expired_ms(self) -> int:
        return int(max(0, self._context.now_ms() - 1000 * self._config.keep_s))

    # -- writing -----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Write batches for as long as the node runs."""
        while True:
            await self._has_work.wait()
            await wait_for_event(self._has_batch, WRITE_AFTER_S)
            try:
                await self.flush()
            except StorageFault:
                await asyncio.sleep(WRITE_AFTER_S)
            if self.on_written is None:
                await wait_for_event(self._has_batch, WRITE_EVERY_S - WRITE_AFTER_S)

    async def flush(self) -> None:
        """Write all that has ended so far. Raises ``StorageFault``; it is then tried again."""
        async with self._lock:
            self._has_work.clear()
            for count in range(1, len(self._records) + 1):
                row = self._records[0]
                if (item := self._item(row, None) if row.lines else await self._large_item(row)) is not None:
                    self.add(item)
                self._records.popleft()
                if self._waiting_bytes > BATCH_BYTES and not self._is_failing:
                    with suppress(StorageFault):
                        await self._write()
                elif not count % YIELD_EVERY:
                    await asyncio.sleep(0)
            await self._write()

    async def _write(self) -> None:
        if not (items := [*self._items]):
            return
        size = self._waiting_bytes
        try:
            await self.put(items)
        except StorageFault as fault:
            if not self._is_failing:
                log.warning("%s. Finished tasks wait in memory; check the space and permissions of the disk", fault)
            self._is_failing = True
            self._has_work.set()
            raise
        if self._is_failing:  # the file may be a new one
            self._is_failing = False
            self._sweep_soon()
        del self._items[: len(items)]
        self._waiting_bytes -= size
        if self._waiting_bytes <= BATCH_BYTES:
            self._has_batch.clear()

    async def put(self, items: Sequence[Item]) -> None:
        """Write the items without waiting for a batch. Raises ``StorageFault``."""
        await self._local.put(items)
        if self.on_written is not None:
            self.on_written()
        if self._local.size > self._bytes_max:
            await self._prune()

    async def _prune(self) -> None:
        while (removed := await self._local.prune(self._expired_ms(), self._bytes_max))[0]:
            remedy = f"Raise {how_to_set('archive.bytes_max')}"
            self._losses.add(removed[1], f"the node's archive was full before the rows were forwarded. {remedy}")

    async def keep_pruning(self) -> None:
        """Remove old items for as long as the node runs."""
        while True:
            if self._local.exists:
                with suppress(StorageFault):
                    await self._prune()
            await asyncio.sleep(min(PRUNE_EVERY_S, max(1.0, self._config.keep_s)))

    # -- from records to items ---------------------------------------------------------------------------------------

    def _item(self, row: Row, journal: ArchivedJournal | None) -> Item | None:
        """Build the item, or None if the task has not ended. Pass ``journal`` if ``row`` lacks the record's lines."""
        header = row.header
        if (end := _end_of(row)) is None:
            return None
        if not self._context.rights.may_see(end.namespace, self._context.id):
            return None  # it is from before its namespace became private, and this keeper is outside
        if journal is None:
            journal = ArchivedJournal([each.body for each in row.lines if each.kind is ENTRY])
        keepers = header.config.keepers
        holders = self._holders.get(keepers) or self._cache_holders(keepers)
        node = self._names.get(end.owner) or self._cache_name(end.owner)
        at_ms = valid_time(max(end.at_ms, end.ended_ms or 0))
        row_id = row_id_of(header.key)
        return Item(row_id, "task", header.committed, at_ms, end.name, end.state, holders, node, encode(journal))

    def _cache_holders(self, keepers: tuple[bytes, ...]) -> bytes:
        if len(self._holders) >= CACHED_MAX:
            self._holders.clear()
        return self._holders.setdefault(keepers, holders_of(keepers))

    def _cache_name(self, id: str) -> str:
        if len(self._names) >= CACHED_MAX:
            self._names.clear()
        name = next((each.name for each in self._context.peers.values() if str(each.id) == id), None) if id else None
        return id[:8] if name is None else self._names.setdefault(id, name)

    async def _large_item(self, row: Row) -> Item | None:
        assert self._keeper is not None
        if _end_of(row) is None:
            return None
        try:
            return self._item(row, await self._read_journal(row))
        except (StorageFault, ValueError) as fault:
            if await self._keeper.store.row(row.header.key) is not None:  # else it has moved to other keepers
                self._losses.add(1, str(fault))
            return None

    async def _read_journal(self, row: Row) -> ArchivedJournal:
        assert self._keeper is not None
        store, last = self._keeper.store, row.header.seq
        entries, size, seq = list[bytes](), 0, 0
        while seq < last and size < JOURNAL_BYTES_MAX:
            if (line := await store.line(row, seq := seq + 1)).kind is ENTRY:
                entries.append(line.body)
                size += len(line.body)
            if line.kind is Kind.PART or not seq % YIELD_EVERY:
                await asyncio.sleep(0)
        for end in range(last, seq, -1):
            line = await store.line(row, end)
            if line.kind is ENTRY and isinstance(decode(line.body), Ended):
                return ArchivedJournal([*entries, line.body], row.header.head, end - seq - 1)
        return ArchivedJournal(entries, row.header.head)

    # -- the sweep ---------------------------------------------------------------------------------------------------

    def _sweep_soon(self) -> None:
        if self._keeper is not None:
            self._is_swept.clear()
            self._wants_sweep.set()

    async def swept(self) -> None:
        """Return when the archive has, or is about to get, every finished task of this keeper."""
        await self._is_swept.wait()

    async def keep_sweeping(self) -> None:
        """Sweep whenever records may have been missed, for as long as the node runs."""
        while True:
            await self._wants_sweep.wait()
            self._wants_sweep.clear()
            try:
                await self._sweep()
            except StorageFault:
                self._wants_sweep.set()
                await asyncio.sleep(WRITE_AFTER_S)
            if not self._wants_sweep.is_set():
                self._is_swept.set()

    async def _sweep(self) -> None:
        """Archive the finished tasks that were missed. The newest come first, since a crash loses those."""
        assert self._keeper is not None
        await self._keeper.loaded.wait()
        store, after = self._keeper.store, FIRST
        await self.flush()  # while that fails, nothing is queued twice
        self._records += [row for row in store.open.values() if row.header.committed >= row.header.seq]
        await self.flush()
        while after != END:
            entries, after = store.index.page(after)
            await self._catch_up([name for name, _ in entries])
            await self.flush()
            if after != END:
                if ended_ms_of(after) < self._oldest_ms:
                    return
                await asyncio.sleep(SWEEP_PAUSE_S)

    async def _catch_up(self, names: list[str]) -> None:
        """Queue the sealed records with these names in the keeper's index, if the archive lacks their end."""
        assert self._keeper is not None
        row_ids, known = [row_id_of(key_of(each)) for each in names], {}
        with suppress(StorageFault):
            known = await self._local.known(row_ids) if names else {}
        oldest_ms = self._oldest_ms
        for name, row_id in zip(names, row_ids, strict=True):
            ended_ms = valid_time(ended_ms_of(name))
            is_lacking = ended_ms >= oldest_ms and (row_id not in known or known[row_id].at_ms != ended_ms)
            if is_lacking and (row := await self._keeper.store.row(key_of(name))) is not None:
                self._records.append(row)

    async def before_forgetting(self, names: list[str]) -> None:
        """Archive records before they are deleted. If that fails they wait in memory, so the keeper is not blocked."""
        if not self._is_swept.is_set():
            await self._catch_up(names)
        with suppress(StorageFault):
            await self.flush()


def _end_of(row: Row) -> _End | None:
    try:
        end = _decode_end(row.header.head)
    except ValueError:
        return None
    # Each undo commits twice, so a row before the last one would read the whole journal again and again.
    return None if end.ended_ms is None or end.next_undo is not None else end
