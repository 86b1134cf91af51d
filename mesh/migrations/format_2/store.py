"""The records of format 2 on this node's disk. They are only read, until a tombstone replaces each.

o/ID, c/ID     an open, a closed record: its header, and its entries while they are few and small
e/ID/SEQ       an entry of a larger one
x/…            an index of the closed ones, which is not used
t/ID           the tombstone of one that was imported
"""

from collections.abc import AsyncIterator
from contextlib import suppress

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.blobs.keeper import PAGE_BYTES_MAX
from gossamer.mesh.extensions.blobs.record_store import encoded_size
from gossamer.mesh.extensions.blobs.wire import (
    DONE,
    MISSING,
    Answer,
    Header,
    Line,
    Read,
    Row,
    decode_line,
    decode_row,
    encode,
)
from gossamer.mesh.state.store import Store

RECORDS = ("o/", "c/")
TOMBSTONES = "t/"
REMOVED_AT_ONCE = 4000  # keys in one commit, which takes 1 MiB

log = escaping_logger("gossamer.tasks")


class Format2Store:
    """Reads the old records. A damaged one counts as missing, so that another member's copy is imported."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._damaged: set[str] = set()

    @property
    def has_records(self) -> bool:
        """Whether the store holds anything but tombstones."""
        return any(self._store.page(prefix, prefix + "\U0010ffff", 1) for prefix in RECORDS)

    async def headers(self, *prefixes: str) -> AsyncIterator[Header]:
        for prefix in prefixes:
            scan = self._store.scan(prefix)
            with suppress(StorageFault):
                async for _, raw in scan:
                    yield decode_row(raw).header
            for key in scan.damaged:
                self._report_damage(key.removeprefix(prefix))

    async def read(self, question: Read) -> Answer:
        """The header, and one page of the entries behind ``question.after``."""
        try:
            row = await self._row(question.id)
            return Answer(MISSING) if row is None else await self._page(row, question.after)
        except StorageFault:
            self._report_damage(question.id)
            return Answer(MISSING)

    async def _row(self, id: str) -> Row | None:
        prefixes = (TOMBSTONES,) if id in self._damaged else (TOMBSTONES, *RECORDS)
        for prefix in prefixes:
            if (raw := await self._store.get(prefix + id)) is not None:
                return decode_row(raw)
        return None

    async def _page(self, row: Row, after: int) -> Answer:
        header = row.header
        if not 0 <= after <= header.seq:
            return Answer(DONE, header.chain, header)
        chain = (await self._line(row, after)).chain if after else b""
        lines: list[Line] = []
        size = len(encode(header))
        for seq in range(after + 1, header.seq + 1):
            line = await self._line(row, seq)
            size += encoded_size(line)
            if size > PAGE_BYTES_MAX:
                return Answer(DONE, chain, header, lines, more=True)
            lines.append(line)
        return Answer(DONE, chain, header, lines)

    async def _line(self, row: Row, seq: int) -> Line:
        if row.lines:
            return row.lines[seq - 1]
        raw = await self._store.get(f"e/{row.header.id}/{seq:010d}")
        if raw is None:
            raise StorageFault(f"entry {seq} of the task {row.header.id} is missing")
        return decode_line(raw)

    def _report_damage(self, id: str) -> None:
        if id not in self._damaged:
            self._damaged.add(id)
            log.warning("the task %s is damaged on this disk; start a member that has another copy of it", id)

    async def replace(self, tombstone: Header) -> None:
        """Write a tombstone. The header is deleted last, so a restart finds any leftovers. Raises ``StorageFault``."""
        id = tombstone.id
        stored = (await self.read(Read(id, -1))).header
        if stored is None or stored.head != tombstone.head:  # else it keeps its age
            await self._store.put(TOMBSTONES + id, encode(Row(tombstone, [])))
        headers = [prefix + id for prefix in RECORDS if prefix + id in await self._keys(prefix + id)]
        await self._remove([*await self._keys(f"e/{id}/"), *headers])

    async def prune(self, now_ms: int) -> None:
        """Remove the index, and the tombstones whose time is over. Raises ``StorageFault``."""
        expired = [TOMBSTONES + header.id async for header in self.headers(TOMBSTONES) if header.until_ms < now_ms]
        await self._remove([*expired, *await self._keys("x/")])

    async def _keys(self, prefix: str) -> list[str]:
        keys = []
        scan = self._store.scan(prefix)
        with suppress(StorageFault):
            async for key, _ in scan:
                keys.append(key)
        return keys + scan.damaged

    async def _remove(self, keys: list[str]) -> None:
        for first in range(0, len(keys), REMOVED_AT_ONCE):
            await self._store.update({}, keys[first : first + REMOVED_AT_ONCE])
