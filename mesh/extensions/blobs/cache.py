"""An LRU cache of the blobs that a node has stored or read, in memory and on disk, so that it can read them offline.

A name is the hash of the content, so the data of an entry is never stale. But the blob may have been deleted. So a
reader asks the keepers first, and relies on the cache alone only if one that may have the blob is out of reach.

    NAMESPACE/b/ID        the size of a blob, when it expires, its place in the order of writing, and if it has parts
    NAMESPACE/p/ID/INDEX  a part

The first is written with each part and removed last, so a crash leaves no part that nothing refers to. A blob of which
this node is a keeper has no parts here until that copy moves away. On a full volume, the storage removes all records.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass

from gossamer.mesh.base.errors import Closed, StorageFault
from gossamer.mesh.core.extension import CACHE_STORE, Context
from gossamer.mesh.extensions.blobs.chunks import CHUNK_BYTES, Fingerprint, unpack
from gossamer.mesh.extensions.blobs.log import SLACK_MS, is_complete
from gossamer.mesh.extensions.blobs.record_store import RecordStore

ENTRY_BYTES = 512  # what a blob counts beside its data
WRITES_MAX = 6  # parts in one commit, which has at most 1 MiB
REMOVALS_MAX = 4096  # keys in one commit
FIRST_PART_SEQ = 2  # the record of a blob begins with an empty entry


@dataclass(eq=False, slots=True)
class CachedBlob:
    """One blob. ``until_ms`` is by this node's clock. ``parts`` is None while they are only on disk."""

    id: str
    size: int
    until_ms: int
    parts: list[bytes] | None = None
    number: int = 0  # its place in the order of writing; 0 if it is not on disk
    has_stored_parts: bool = False  # in the cache; else they are only in the copy that this node keeps
    was_downloaded: bool = False  # since the start

    @property
    def weight(self) -> int:
        return self.size + ENTRY_BYTES

    @property
    def part_count(self) -> int:
        return -(-self.size // CHUNK_BYTES)


class BlobCache:
    """Holds at most ``blob_cache_bytes_max``. The least recently used blob is evicted first.

    After a restart, the order is that in which they were written. While the disk is almost full or fails, new blobs
    stay only in memory. No call raises because of the disk. ``copies`` returns the blobs that this node keeps.
    """

    def __init__(self, context: Context, copies: Callable[[], RecordStore]) -> None:
        self._context = context
        self._copies = copies
        self._store = context.root.store(CACHE_STORE)
        self._heads = f"{context.namespace or ''}/b/"
        self._parts = f"{context.namespace or ''}/p/"
        self._bytes_max = context.config.state.blob_cache_bytes_max
        self._entries: OrderedDict[str, CachedBlob] = OrderedDict()
        self._size = 0
        self._pending: list[CachedBlob] = []  # downloads in progress, with reserved space
        self._reserved = 0
        self._dropped: list[CachedBlob] = []  # evicted, but still on disk
        self._number = 0
        self._is_loaded = False
        self._lock = asyncio.Lock()  # for the disk, so that a removal and a write of one blob do not mix

    async def get(self, id: str, until_ms: int | None = None) -> list[bytes] | None:
        """Return the parts of a blob, or None.

        ``until_ms`` is the expiry that its keepers have just reported. Without it, the last known one counts.
        """
        await self._load()
        entry = self._entries.get(id)
        if entry is None:
            return None
        self._entries.move_to_end(id)
        if entry.parts is None:
            entry.parts = await self._read(entry)
        if entry.parts is None or (until_ms is None and entry.until_ms <= self._context.now_ms()):
            await self.discard(id)
            return None
        if until_ms is not None and abs(until_ms - entry.until_ms) > SLACK_MS:
            entry.until_ms = until_ms
            await self._save(entry)
        return entry.parts

    async def ids(self) -> list[str]:
        await self._load()
        return [*self._entries]

    def was_downloaded(self, id: str) -> bool:
        """Whether ``note_download`` was called for the blob, since it came into the cache and since the start."""
        return id in self._entries and self._entries[id].was_downloaded

    def note_download(self, id: str) -> None:
        if id in self._entries:
            self._entries[id].was_downloaded = True

    @contextmanager
    def reserve(self, id: str, size: int, until_ms: int) -> Iterator[CachedBlob | None]:
        """Make space for a blob that ``get`` has not found. The block gets None if it does not fit.

        Otherwise it reads the parts, and passes them to ``add`` with the entry.
        """
        entry = CachedBlob(id, size, until_ms)
        if self._reserved + entry.weight > self._bytes_max:
            yield None
            return
        self._pending.append(entry)
        self._reserved += entry.weight
        self._make_space()
        try:
            yield entry
        finally:
            self._release(entry)

    async def add(self, entry: CachedBlob, parts: list[bytes]) -> None:
        """Keep a blob, unless it was discarded while it was read."""
        if self._release(entry) and entry.id not in self._entries:
            entry.parts = parts
            self._entries[entry.id] = entry
            self._size += entry.weight
            await self._save(entry)

    async def discard(self, id: str) -> None:
        """Remove a blob that no longer exists."""
        await self._load()
        for entry in [entry for entry in self._pending if entry.id == id]:
            self._release(entry)
        if id in self._entries:
            self._drop(id)
        if self._dropped:
            await self._save()

    async def take_over(self, id: str) -> None:
        """Cache the parts of a blob whose entry relies on this node's own copy, before that copy is removed."""
        await self._load()
        entry = self._entries.get(id)
        if entry is not None and not entry.has_stored_parts:
            entry.parts = entry.parts or await self._read(entry)
            if entry.parts is not None:
                await self._save(entry, may_rely_on_copy=False)

    def _release(self, entry: CachedBlob) -> bool:
        """Release an entry's reserved space, and return whether it still had any."""
        if entry not in self._pending:
            return False
        self._pending.remove(entry)
        self._reserved -= entry.weight
        return True

    def _make_space(self) -> None:
        while self._size + self._reserved > self._bytes_max:
            self._drop(next(iter(self._entries)))

    def _drop(self, id: str) -> None:
        entry = self._entries.pop(id)
        self._size -= entry.weight
        if entry.number:
            self._dropped.append(CachedBlob(id, entry.size, entry.until_ms))

    # -- on disk -----------------------------------------------------------------------------------------------------

    async def _load(self) -> None:
        if self._is_loaded:
            return
        async with self._lock:
            if self._is_loaded:
                return
            found = []
            scan = self._store.scan(self._heads)
            with suppress(StorageFault):
                async for key, (size, until_ms, number, has_stored_parts) in scan:
                    found.append(
                        CachedBlob(key.removeprefix(self._heads), size, until_ms, None, number, has_stored_parts)
                    )
            for key in scan.damaged:  # its size is unknown, so this removes as many parts as it can have
                self._dropped.append(CachedBlob(key.removeprefix(self._heads), self._bytes_max, 0))
            for entry in sorted(found, key=lambda entry: entry.number):
                self._entries[entry.id] = entry
                self._size += entry.weight
                self._number = entry.number
            self._make_space()  # the limit may have been lowered
            self._is_loaded = True
        if self._dropped:
            await self._save()

    async def _read(self, entry: CachedBlob) -> list[bytes] | None:
        """Return the parts, or None if one is damaged or was never written."""
        parts = []
        name = Fingerprint()
        with suppress(StorageFault, ValueError):
            for index, key in enumerate(self._keys(entry)):
                if entry.has_stored_parts:
                    part = await self._store.get(key, b"")
                else:
                    part = await self._read_kept(entry.id, index)
                parts.append(part)
                name.add(part)
                await asyncio.sleep(0)
        return parts if str(name) == entry.id else None

    async def _read_kept(self, id: str, index: int) -> bytes:
        """Return a part of the copy that this node keeps, or nothing. Raises ``ValueError`` if it is damaged."""
        if not await self._is_kept(id):
            return b""
        line = await self._copies().find_line(id, FIRST_PART_SEQ + index)
        return b"" if line is None else unpack(line.body)

    async def _is_kept(self, id: str) -> bool:
        copies = self._copies()
        return is_complete(await copies.header(id)) and id not in copies.damaged

    def _keys(self, entry: CachedBlob) -> list[str]:
        """Return the storage keys of a blob's parts."""
        return [f"{self._parts}{entry.id}/{index}" for index in range(entry.part_count)]

    async def _save(self, entry: CachedBlob | None = None, *, may_rely_on_copy: bool = True) -> None:
        """Remove the dropped blobs from the disk, and then write ``entry``. A failed removal is tried again here."""
        async with self._lock:
            with suppress(StorageFault, Closed):
                while self._dropped:
                    keys = [*self._keys(self._dropped[0]), self._heads + self._dropped[0].id]
                    for at in range(0, len(keys), REMOVALS_MAX):
                        await self._store.update({}, keys[at : at + REMOVALS_MAX])
                    del self._dropped[0]
                if entry is not None and self._entries.get(entry.id) is entry:
                    await self._write(entry, may_rely_on_copy)

    async def _write(self, entry: CachedBlob, may_rely_on_copy: bool) -> None:
        context = self._context
        if not context.peers[context.id].has_disk or not context.disk.can_write:
            return
        parts: list[tuple[str, bytes]] = []
        if not entry.has_stored_parts and not (may_rely_on_copy and await self._is_kept(entry.id)):
            # A cache must not cause the warning about a full disk.
            if context.disk.is_low(entry.weight):
                return
            entry.has_stored_parts = True
            parts = list(zip(self._keys(entry), entry.parts or (), strict=False))
        if self._entries.get(entry.id) is not entry:  # it was dropped meanwhile
            return
        if not entry.number:
            self._number += 1
            entry.number = self._number
        head = {self._heads + entry.id: [entry.size, entry.until_ms, entry.number, entry.has_stored_parts]}
        for at in range(0, max(1, len(parts)), WRITES_MAX):
            await self._store.update({**head, **dict(parts[at : at + WRITES_MAX])})
