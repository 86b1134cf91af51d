"""Keeps large, disk-backed tables readable after their node has stopped, and in a forked child process.

The program may read its tables there, and sees them as they were. Their blocks come from three places:

    memory       the blocks of the smallest tables, up to ``RESIDENT_BYTES_MAX``
    the database through a read-only connection, which the stopped nodes of one directory share
    a copy       where that connection cannot serve: on Windows, on a simulated disk, and for blocks that the next node
                 in this process deletes

A parent keeps the blocks of its children for a while. Otherwise another process may delete one that is in no copy.
Reading it then raises an error that says so.
"""

from __future__ import annotations

import weakref
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from gossamer.crdt.core.blocks import DIGEST_BYTES, Block
from gossamer.crdt.engine.paging import Maps, blocks_in, maps_in, tables_in
from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.state.base import records
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.volume import directory_of
from gossamer.mesh.state.replica.compaction.base import unpin_blocks
from gossamer.mesh.state.replica.model.bundle import BundleWriter
from gossamer.mesh.state.replica.replica import Replica
from gossamer.transport.base import SECOND, KeyRange, Storage, StorageFault, Thread
from gossamer.transport.offload import offloaded
from gossamer.transport.system import at_fork, files

if TYPE_CHECKING:
    from gossamer.mesh.state.disk.read_only import ReadOnlyDatabase

RESIDENT_BYTES_MAX = 4 << 20  # size of the blocks in a node's memory, across all spaces; about 60,000 small records
LENT_NS = 600 * SECOND  # guess: how long the workers of a pool read what they had at their fork
PINS_MAX = 4  # versions of one space that are kept for forked children
SAVED_BYTES_MAX = 4 << 20  # size of deleted blocks that a stopped space keeps in memory; beyond it, all go into a spool

FORKED = (
    "this process was forked, and the node in its parent has since replaced the records on disk. Read them before "
    "the fork, or use a `Client` in this process"
)
STOPPED = (
    "its node has stopped, and the data directory was changed or damaged since. "
    "Read them before the stop, or through a node that runs"
)

_RUNNING: weakref.WeakSet[Detachment] = weakref.WeakSet()  # one for each node with a data directory
_STOPPED: weakref.WeakValueDictionary[tuple[int, int], _StoppedDirectory] = weakref.WeakValueDictionary()


@dataclass(eq=False)
class _Pin:
    replica: Replica
    maps: Maps
    until_ns: int


class Detachment:
    """Prepares the ``replicas`` of one node for reads after its stop and in forked children."""

    def __init__(self, services: Services, replicas: Mapping[str, Replica]) -> None:
        self._services = services
        self._replicas = replicas
        self._directory = directory_of(services.storage)
        self._pins: list[_Pin] = []  # the blocks that forked children read, oldest first
        if self._directory is not None:
            _RUNNING.add(self)

    def load_smallest(self, replicas: Sequence[Replica]) -> None:
        """Put the blocks of the smallest tables into memory, and drop all others. It may be called on any thread."""
        if not self._services.has_disk:
            return
        cache = self._services.cache
        stores = [replica.state.base.blocks for replica in replicas]
        tables = [(blocks, store.read) for store in stores for blocks in tables_in(store.maps)]
        resident = {}
        left = RESIDENT_BYTES_MAX
        for blocks, read in sorted(tables, key=lambda table: _size_of(table[0])):
            left -= _size_of(blocks)
            if left < 0:
                break
            with suppress(StorageFault):  # the program gets this error if it reads that block
                for block in blocks:
                    resident[block.digest] = cache.resident.get(block.digest) or read(block.digest)
        cache.resident = resident

    async def stop(self, opened: Sequence[Replica]) -> None:
        """After the last commit: detach all replicas, and keep those readable that the program has ``opened``."""
        for replica in self._replicas.values():
            replica.state.base.blocks.detach(replica.state.disk.get)
        paged = [replica for replica in opened if replica.doc.has_paged_maps]
        if paged and self._services.has_disk:
            maps = [maps_in(replica.doc) for replica in paged]
            await offloaded(self._services.env, partial(self._detach, paged, maps), Thread.DISK)
        _RUNNING.discard(self)

    def _detach(self, replicas: Sequence[Replica], all_maps: Sequence[Maps]) -> None:
        self.load_smallest(replicas)
        resident = self._services.cache.resident
        for replica, maps in zip(replicas, all_maps, strict=True):
            if all(block.digest in resident for block in blocks_in(maps)):
                continue
            space = _DetachedSpace(replica, maps, STOPPED)
            directory = _StoppedDirectory.of(self._directory)
            if directory is None:
                space.copy()
            else:
                replica.state.base.blocks.detach(directory.get)
                directory.add(space)
            replica.doc.pager.read = space.read

    def before_fork(self) -> None:
        """Keep the present blocks readable for the child. A compaction may replace them even if no write follows."""
        replicas = list(self._replicas.values())
        self.load_smallest(replicas)
        until_ns = self._services.env.mono() + LENT_NS
        for replica in replicas:
            earlier = [pin for pin in self._pins if pin.replica is replica]
            maps = maps_in(replica.doc)
            if earlier and earlier[-1].maps == maps:
                earlier[-1].until_ns = until_ns
            elif maps and len(earlier) < PINS_MAX:
                replica.state.base.blocks.pin(maps)
                self._pins.append(_Pin(replica, maps, until_ns))

    def end_pins(self, *, is_full: bool = False) -> None:
        """Release the blocks of earlier forks, or all of them if the volume ``is_full``."""
        ended = [pin for pin in self._pins if is_full or pin.until_ns <= self._services.env.mono()]
        for pin in ended:  # first, since the work below may call this again
            self._pins.remove(pin)
        for pin in ended:
            if not pin.replica.writer.is_closed:
                pin.replica.perform(unpin_blocks(pin.replica.state, pin.maps))

    def in_child(self) -> None:
        """Stop using the connections of the parent. SQLite forbids that, and a query could damage an index."""
        from gossamer.mesh.state.disk.read_only import ReadOnlyDatabase

        assert self._directory is not None
        database = ReadOnlyDatabase(self._directory)
        for replica in self._replicas.values():
            for index in replica.doc.stale.all_indexes():
                index.mirror.leave_file()
            replica.state.base.blocks.detach(database.get)
            replica.doc.pager.read = _DetachedSpace(replica, {}, FORKED).read


def _size_of(blocks: Sequence[Block]) -> int:
    return sum([block.size for block in blocks])


class _DetachedSpace:
    """Reads the blocks ``maps`` of a replica. ``cause`` says why one may be missing, and what to do then."""

    def __init__(self, replica: Replica, maps: Maps, cause: str) -> None:
        self._blocks = replica.state.base.blocks
        self._key = replica.state.key
        self._title = replica.title
        self._spool = replica.services.env.spool
        self._maps = maps
        self._cause = cause
        self._saved: dict[bytes, bytes] = {}  # the blocks that the next node has deleted
        self._saved_bytes = 0
        self._copy: Mapping[bytes, bytes] | None = None  # a copy of all blocks, by digest

    def read(self, digest: bytes) -> bytes:
        """Return a block. Raises ``StorageFault``."""
        # The disk comes first, since another thread saves a block before it deletes it there.
        if self._copy is None and digest not in self._saved:
            with suppress(StorageFault):
                return self._blocks.read(digest)
        raw = self._saved.get(digest) or (self._copy or {}).get(digest)
        if raw is None:
            raise StorageFault(f"some records of space {self._title!r} cannot be read: {self._cause}")
        return raw

    def copy(self) -> None:
        """Copy all readable blocks, and stop using the disk."""
        written = BundleWriter(self._spool())
        for block in blocks_in(self._maps):
            with suppress(StorageFault):
                written.write(block.digest, self.read(block.digest))
        self._copy = written.finish()
        self._saved = {}

    def save(self, ranges: Sequence[KeyRange]) -> None:
        """Keep the blocks that are about to be deleted with ``ranges``."""
        if self._copy is not None:
            return
        sizes = {digest: self._sizes[digest] for key_range in ranges for digest in self._within(key_range)}
        self._saved_bytes += sum([size for digest, size in sizes.items() if digest not in self._saved])
        if self._saved_bytes > SAVED_BYTES_MAX:
            self.copy()
            return
        for digest in sizes:
            with suppress(StorageFault):
                self._saved[digest] = self.read(digest)

    def _within(self, key_range: KeyRange) -> list[bytes]:
        _, first, after = key_range
        is_one = after == first + b"\0"
        candidates = self._sizes.keys() & {first[-DIGEST_BYTES:]} if is_one else self._sizes
        return [digest for digest in candidates if first <= self._key + digest < after]

    @cached_property
    def _sizes(self) -> dict[bytes, int]:
        return {block.digest: block.size for block in blocks_in(self._maps)}


class _StoppedDirectory:
    """A data directory that stopped nodes of this process still read. It lasts as long as one of their documents."""

    def __init__(self, database: ReadOnlyDatabase) -> None:
        self.database = database
        self.storage: Storage | None = None  # the next node's storage, while it runs
        self._spaces: list[weakref.ref[_DetachedSpace]] = []

    @classmethod
    def find(cls, directory: Path | None) -> _StoppedDirectory | None:
        if directory is None or not _STOPPED:
            return None
        from gossamer.mesh.state.disk.sqlite import FILE

        identity = file_identity(directory / FILE)
        return None if identity is None else _STOPPED.get(identity)

    @classmethod
    def of(cls, directory: Path | None) -> _StoppedDirectory | None:
        """Return the shared instance for ``directory``, or ``None`` if no connection to it can stay open."""
        if directory is None or not files.CAN_REMOVE_OPEN:
            return None
        from gossamer.mesh.state.disk.read_only import ReadOnlyDatabase
        from gossamer.mesh.state.disk.sqlite import FILE

        identity = file_identity(directory / FILE)
        return None if identity is None else _STOPPED.setdefault(identity, cls(ReadOnlyDatabase(directory)))

    def add(self, space: _DetachedSpace) -> None:
        self._spaces = [*(other for other in self._spaces if other() is not None), weakref.ref(space)]

    def get(self, table: str, key: bytes) -> bytes | None:
        if (storage := self.storage) is not None:
            with suppress(StorageFault):  # it was closed meanwhile
                return storage.get(table, key)
        return self.database.get(table, key)

    def save(self, ranges: Sequence[KeyRange]) -> None:
        for reference in self._spaces:
            if (space := reference()) is not None:
                space.save(ranges)


def on_storage_opened(storage: Storage) -> None:
    """Let the stopped nodes of the same directory read through ``storage``, and save what it deletes."""
    directory = directory_of(storage)
    stopped = _StoppedDirectory.find(directory)
    if stopped is None:
        return
    from gossamer.mesh.state.disk.sqlite import SqliteStorage

    assert isinstance(storage, SqliteStorage)
    stopped.database.directory = storage.directory  # it may have been renamed
    stopped.storage = storage
    storage.before_deletes = partial(_before_deletes, weakref.ref(stopped))


def _before_deletes(reference: weakref.ref[_StoppedDirectory], ranges: Sequence[KeyRange]) -> None:
    stopped = reference()
    of_blocks = [(table, first, after) for table, first, after in ranges if table in (records.BLOCKS, records.DELTAS)]
    if stopped is not None and of_blocks:
        stopped.save(of_blocks)


def on_storage_closed(storage: Storage) -> None:
    """Open the read-only connection, now that the file has all commits."""
    stopped = _StoppedDirectory.find(directory_of(storage))
    if stopped is not None:
        stopped.storage = None
        stopped.database.hold_open()


def _before_fork() -> None:
    for detachment in list(_RUNNING):
        detachment.before_fork()


def _in_child() -> None:
    for stopped in _STOPPED.values():
        stopped.storage = None
        stopped.database.on_fork()
    for detachment in _RUNNING:
        detachment.in_child()
    _RUNNING.clear()


at_fork(_in_child, before=_before_fork)
