"""The simulated disk of a node, which loses or damages unsynced writes in a power cut.

A batch is durable when its ``commit`` has returned. The simulated ``Env`` runs an offloaded commit after a random
delay. If the power is cut during that delay, the seed decides the batch's ``Fate``.

A lying disk acknowledges a batch that is only in its cache. The next honest commit makes that batch durable, and a
power cut before then loses it.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from enum import Enum
from itertools import islice
from random import Random

import msgspec

from gossamer.mesh.messaging.calls.answers import ANSWERS
from gossamer.mesh.messaging.durable.message import INBOX
from gossamer.mesh.state import receipts
from gossamer.mesh.state.base.records import HINTS, STORE
from gossamer.mesh.state.disk.volume import DiskSpace, VolumeFull
from gossamer.mesh.state.disk.write_limits import SMALL_BYTES, growth_max
from gossamer.sim.base.trace import mark
from gossamer.transport.base import KeyRange, Put, StorageFault, StorageInUse

TINY_BYTES = 256

_encode = msgspec.msgpack.Encoder(enc_hook=bytes).encode


class Fate(Enum):
    """What a power cut did to a batch that was being written."""

    LOST = "lost"
    KEPT = "kept"  # it reached the disk, but the writer was not notified
    TORN = "torn"  # it is rolled back, or with ``tears_records`` one record fails its checksum


class Table:
    """Records by key. A damaged record keeps its key, with the value ``None``."""

    __slots__ = ("_keys", "records")

    def __init__(self) -> None:
        self.records: dict[bytes, bytes | None] = {}
        self._keys: list[bytes] | None = []  # sorted as of the last call of ``ordered``; None after a removal

    def put(self, key: bytes, value: bytes | None) -> None:
        self.records[key] = value

    def drop(self, key: bytes) -> None:
        if key in self.records:
            del self.records[key]
            self._keys = None

    def between(self, first: bytes, after: bytes) -> list[bytes]:
        """Return the keys with ``first <= key < after``, in order."""
        if after == first + b"\0":  # a range of one key needs no sorting
            return [first] if first in self.records else []
        keys = self.ordered()
        return keys[bisect_left(keys, first) : bisect_left(keys, after)]

    def ordered(self) -> list[bytes]:
        if self._keys is None:
            self._keys = sorted(self.records)
        elif added := len(self.records) - len(self._keys):
            # No key was removed since the last call, so the new ones are the last in the dict.
            keys = self._keys
            new = islice(reversed(self.records), added)
            # One sort is faster for many new keys, and single insertions for a few.
            if added * 16 > len(keys):
                keys += new
                keys.sort()
            else:
                for key in new:
                    insort(keys, key)
        return self._keys


Undo = list[tuple[str, bytes, bytes | None, bool]]  # table, key, record before, whether there was one


class Disk:
    """The disk of one simulated machine: directories of tables. It outlives the processes that use it."""

    def __init__(self, rng: Random, trace: Callable[[str], None]) -> None:
        self._rng = rng
        self._trace = trace  # gets a line for each commit
        self._directories: dict[str, dict[str, Table]] = {}
        self._open: dict[str, SimStorage] = {}  # by directory
        self._unsynced: list[tuple[str, Undo]] = []  # the batches in a lying disk's cache, with their directories
        self._rotten: list[tuple[Table, str, bytes, bytes]] = []  # damaged records as they were, for checkers
        # The faults in ``sim/node.py`` set these three.
        self.lying = False
        self.on_lie: Callable[[], None] = lambda: None  # counts an effect of the fault ``lying_disk``
        self.refusal: Callable[[], str | None] = lambda: None  # why the next commit fails, if it does
        self.fate: Fate | None = None  # set while ``settle_disk`` runs a commit that a crash has interrupted
        self.capacity: int | None = None  # in bytes. A scenario may set it, and nodes then see a volume of that size
        self.foreign_bytes = 0  # what other programs use of that volume
        self.commits = 0
        self.tears_records = False
        self.keys: dict[str, bytes] = {}  # key files, by directory: written once, so never torn

    def size(self) -> int:
        """The bytes of all keys and records."""
        tables = (table for directory in self._directories.values() for table in directory.values())
        return sum(len(key) + len(record or b"") for table in tables for key, record in table.records.items())

    def space(self) -> DiskSpace | None:
        """Return the use of the volume, if it has a ``capacity``."""
        if self.capacity is None:
            return None
        used = self.size()
        return DiskSpace(self.capacity, max(0, self.capacity - self.foreign_bytes - used), used)

    def _check_space(self, storage: SimStorage, puts: Sequence[Put], deletes: Sequence[KeyRange]) -> None:
        """Raise ``VolumeFull`` for a commit that a real node would refuse (``space_budget.py``)."""
        space = self.space()
        if space is None:
            return
        size = sum([len(key) + len(value) for _, key, value in puts])
        if space.free - 2 * size >= (space.headroom // 2 if size <= SMALL_BYTES else space.headroom):
            return
        replaced = {(name, key) for name, first, after in deletes for key in storage.table(name).between(first, after)}
        replaced.update([(name, key) for name, key, _ in puts if key in storage.table(name).records])
        growth = size - sum([len(key) + len(storage.get(name, key) or b"") for name, key in replaced])
        is_tiny = size <= TINY_BYTES  # a real database has space for such records in its pages
        if not is_tiny and not (deletes and growth <= growth_max(size) and size <= space.free + space.reserve):
            raise VolumeFull("the disk is full; nothing was written")

    def open(self, directory: str | None) -> SimStorage:
        """Open ``directory`` for exclusive use. ``None`` gives a storage in memory, which ends with the process."""
        if directory is None:
            return SimStorage(self, "", {}, is_persistent=False)
        if directory in self._open:
            raise StorageInUse(f"the data directory {directory} is in use by another node of this machine")
        storage = SimStorage(self, directory, self._directories.setdefault(directory, {}), is_persistent=True)
        self._open[directory] = storage
        return storage

    def release(self, storage: SimStorage) -> None:
        """Allow the directory of a closed storage to be opened again."""
        if self._open.get(storage.directory) is storage:
            del self._open[storage.directory]

    def commit(self, storage: SimStorage, puts: Sequence[Put], deletes: Sequence[KeyRange]) -> None:
        """Remove the ranges ``deletes`` and write ``puts``, atomically. They are then durable, unless the disk lies."""
        torn_index = -1  # the index of the record that is torn
        if self.fate is None:
            if (refused := self.refusal()) is not None:
                raise StorageFault(refused)
        elif self.fate is Fate.LOST:
            return
        elif self.fate is Fate.TORN:
            torn_index = self._rng.randrange(len(puts)) if puts else -1
            if _is_rolled_back(storage, puts, deletes):
                return
            if not self.tears_records:
                self.commits += 1  # so that the statistics count it as torn
                return
        self._check_space(storage, puts, deletes)
        undo: Undo = []
        is_lie = self.lying and self.fate is None
        for name, first, after in deletes:
            table = storage.table(name)
            for key in table.between(first, after):
                undo.append((name, key, table.records[key], True))
                table.drop(key)
        tables = storage.tables
        for index, (name, key, value) in enumerate(puts):
            table = tables.get(name) or storage.table(name)
            if is_lie:
                undo.append((name, key, table.records.get(key), key in table.records))
            if index == torn_index:
                table.records[key] = None
            else:
                table.records[key] = value if type(value) is bytes else bytes(value)
        self.commits += 1
        if not storage.is_persistent:
            return
        if is_lie:
            self._unsynced.append((storage.directory, undo))
        elif self.fate is None:
            self._unsynced.clear()
        self._trace(f"{storage.directory} commit {len(puts)} {mark(_encode((deletes, puts)))}")

    def power_cut(self) -> None:
        """Undo the batches that a lying disk has only cached, newest first, and close all storages."""
        for directory, undo in reversed(self._unsynced):
            self.on_lie()
            tables = self._directories[directory]
            for name, key, before, existed in reversed(undo):
                if existed:
                    tables[name].put(key, before)
                else:
                    tables[name].drop(key)
        self._unsynced.clear()
        self.close_all()

    def close_all(self) -> None:
        """Close all storages, because their process has ended."""
        for storage in list(self._open.values()):
            storage.close()

    def wipe(self, keep_keys: bool) -> None:
        """Delete all records, and also the key files unless ``keep_keys`` is set."""
        self.close_all()
        if not keep_keys:
            self.keys.clear()
        self._directories.clear()
        self._unsynced.clear()
        self._rotten.clear()

    def rot(self, records: int, spare: Callable[[str, bytes], bool] = lambda table, key: False) -> int:
        """Damage up to ``records`` random records, except those for which ``spare`` is true. Returns their number."""
        places = [
            (name, table, key)
            for _, tables in sorted(self._directories.items())
            for name, table in sorted(tables.items())
            for key in table.ordered()
            if table.records[key] is not None
        ]
        drawn = self._rng.sample(places, min(records, len(places)))
        chosen = [(name, table, key) for name, table, key in drawn if not spare(name, key)]
        for name, table, key in chosen:
            record = table.records[key]
            assert record is not None
            self._rotten.append((table, name, key, record))
            table.records[key] = None
        return len(chosen)

    def rotten(self) -> list[tuple[str, bytes, bytes]]:
        """Table, key and former content of each record that rotted, and was neither replaced nor removed since."""
        return [(name, key, raw) for table, name, key, raw in self._rotten if table.records.get(key, raw) is None]

    def intact(self) -> Iterator[tuple[str, bytes, bytes]]:
        """Table, key and content of each record that can be read."""
        for tables in self._directories.values():
            for name, table in tables.items():
                for key, raw in table.records.items():
                    if raw is not None:
                        yield name, key, raw

    def copy(self) -> dict[str, dict[str, dict[bytes, bytes | None]]]:
        """Return a backup of all records, for ``restore``."""
        return {
            directory: {name: dict(table.records) for name, table in tables.items()}
            for directory, tables in self._directories.items()
        }

    def restore(self, backup: dict[str, dict[str, dict[bytes, bytes | None]]]) -> None:
        """Replace all records with those of ``backup``."""
        self.wipe(keep_keys=True)
        for directory, tables in backup.items():
            for name, records in tables.items():
                table = self._directories.setdefault(directory, {}).setdefault(name, Table())
                for key, value in records.items():
                    table.put(key, value)


class SimStorage:
    """``transport.base.Storage`` on a simulated disk."""

    def __init__(self, disk: Disk, directory: str, tables: dict[str, Table], is_persistent: bool) -> None:
        self._disk = disk
        self.directory = directory
        self.tables = tables
        self.is_persistent = is_persistent
        self._closed = False

    def table(self, name: str) -> Table:
        """Return the table called ``name``, which is created on first use."""
        found = self.tables.get(name)
        if found is None:
            found = self.tables[name] = Table()
        return found

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        if self._closed:
            raise StorageFault("the storage is closed")
        self._disk.commit(self, puts, deletes)

    def get(self, table: str, key: bytes) -> bytes | None:
        found = self.tables.get(table)
        return None if found is None else found.records.get(key)

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        found = self.tables.get(table)
        if found is None:
            return
        keys = found.ordered()
        end = len(keys) if after is None else bisect_left(keys, after)
        for key in keys[bisect_left(keys, first) : end]:
            value = found.records.get(key)
            if value is not None:
                yield key, value

    def reader(self) -> AbstractContextManager[SimStorage]:
        return nullcontext(self)

    def disk_space(self) -> DiskSpace | None:
        return self._disk.space()

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        return [
            (name, key)
            for name, table in sorted(self.tables.items())
            for key in table.ordered()
            if table.records[key] is None
        ]

    def close(self) -> None:
        self._closed = True
        self._disk.release(self)


def _is_rolled_back(storage: SimStorage, puts: Sequence[Put], deletes: Sequence[KeyRange]) -> bool:
    """Whether a torn batch is rolled back as a whole, instead of leaving one damaged record.

    A batch that removes or replaces records is rolled back, because a power cut must not destroy what was durable
    before it. So is one for which a node promises atomicity. Any other may tear, since a space has to recover from
    damaged records anyway.
    """
    return bool(deletes) or any(
        _needs_atomicity(name, key) or (name in storage.tables and key in storage.tables[name].records)
        for name, key, _ in puts
    )


def _needs_atomicity(table: str, key: bytes) -> bool:
    """Whether a record is in the app's own store, or marks the other writes of its batch as done exactly once."""
    return table in (STORE, INBOX, ANSWERS) or (table == HINTS and key.startswith(receipts.PREFIX))
