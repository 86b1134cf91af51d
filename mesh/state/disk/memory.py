"""Stores records in memory. ``sqlite.py`` stores them on disk behind the same interface."""

import bisect
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext

from gossamer.transport.base import KeyRange, Put, Storage


class MemoryStorage:
    """The storage of a node with ``data=None``. Its records last until the process ends, and it never fails."""

    __slots__ = ("_keys", "_values", "_version")

    def __init__(self) -> None:
        self._keys: dict[str, list[bytes]] = {}  # the sorted keys of each table
        self._values: dict[str, dict[bytes, bytes]] = {}
        self._version = 0  # a sequence lock: it is odd while a commit runs, which may be on another thread

    def commit(self, puts: Sequence[Put], deletes: Sequence[KeyRange] = ()) -> None:
        self._version += 1
        for table, first, after in deletes:
            keys = self._keys.get(table, [])
            values = self._values.get(table, {})
            low = bisect.bisect_left(keys, first)
            high = bisect.bisect_left(keys, after)
            for key in keys[low:high]:
                del values[key]
            del keys[low:high]
        for table, key, value in puts:
            values = self._values.setdefault(table, {})
            if key not in values:
                bisect.insort(self._keys.setdefault(table, []), key)
            values[key] = value
        self._version += 1

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._values.get(table, {}).get(key)

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys = self._keys.get(table, [])
        values = self._values.get(table, {})
        while True:
            version = self._version
            at = bisect.bisect_left(keys, first)
            found = keys[at : at + 1]
            if version % 2 or version != self._version:
                continue  # a concurrent commit may have moved the keys
            if not found:
                return
            (key,) = found
            if after is not None and key >= after:
                return
            value = values.get(key)
            if value is not None:
                yield key, value
            first = key + b"\0"

    def reader(self) -> AbstractContextManager[MemoryStorage]:
        return nullcontext(self)

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        return ()

    def close(self) -> None:
        """Do nothing, since the records are freed with this object."""


def open_storage(data: str | None) -> Storage:
    """Open and lock the storage in the directory ``data``, or create one in memory for ``None``.

    Raises ``StorageInUse`` when another node holds the directory, ``UnknownDataFormat`` when a newer version wrote it,
    and ``StorageFault`` when it cannot be used.
    """
    if data is None:
        return MemoryStorage()
    from gossamer.mesh.state.disk.sqlite import SqliteStorage  # late: a node without a disk does not load SQLite

    return SqliteStorage(data)
