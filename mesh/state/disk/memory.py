"""Stores records in memory. ``sqlite.py`` stores them on disk behind the same interface."""

from __future__ import annotations

import bisect
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext

from mesh.transport.base import Cut, Put, Storage, StorageFault


class MemoryStorage:
    """Records that live as long as the process. The twin of ``SqliteStorage``, and what ``data=None`` means.

    ``commit`` is durable only in the sense of the seam: until the process ends. Never fails, never damaged.
    """

    __slots__ = ("_keys", "_turn", "_values")

    def __init__(self) -> None:
        self._keys: dict[str, list[bytes]] = {}
        self._values: dict[str, dict[bytes, bytes]] = {}
        self._turn = 0  # odd while a commit is under way: it has a thread of its own

    def commit(self, puts: Sequence[Put], cuts: Sequence[Cut] = ()) -> None:
        self._turn += 1
        for table, first, after in cuts:
            keys, values = self._keys.get(table, []), self._values.get(table, {})
            low, high = bisect.bisect_left(keys, first), bisect.bisect_left(keys, after)
            for key in keys[low:high]:
                del values[key]
            del keys[low:high]
        for table, key, value in puts:
            values = self._values.setdefault(table, {})
            if key not in values:
                bisect.insort(self._keys.setdefault(table, []), key)
            values[key] = value
        self._turn += 1

    def get(self, table: str, key: bytes) -> bytes | None:
        return self._values.get(table, {}).get(key)

    def scan(self, table: str, first: bytes, after: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        keys, values = self._keys.get(table, []), self._values.get(table, {})
        while True:
            turn, at = self._turn, bisect.bisect_left(keys, first)
            found = keys[at : at + 1]
            if turn % 2 or turn != self._turn:
                continue  # a commit came between these two lines, and ``at`` may be another place now
            if not found or (after is not None and found[0] >= after):
                return
            value = values.get(found[0])
            if value is not None:
                yield found[0], value
            first = found[0] + b"\0"

    def reader(self) -> AbstractContextManager[MemoryStorage]:
        return nullcontext(self)

    def damaged(self) -> Sequence[tuple[str, bytes]]:
        return ()

    def close(self) -> None:
        """Nothing to do: the records go with the object."""


class UncheckedDamage(StorageFault):
    """A large file has broken pages. It is checked and salvaged when it is opened again."""


def open_storage(data: str | None) -> Storage:
    """The records under directory ``data`` for this process alone, or in memory for ``None``.

    Raises ``StorageInUse`` when another node holds the directory, ``UnknownDataFormat`` when a newer version wrote it,
    and ``StorageFault`` when it cannot be used.
    """
    if data is None:
        return MemoryStorage()
    from mesh.state.disk.sqlite import SqliteStorage  # late: a node without a disk does not load SQLite

    return SqliteStorage(data)
