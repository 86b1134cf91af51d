"""``context.table()``: raw records of an extension on this node's disk."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path

from mesh.state.disk.journal import Journal
from mesh.transport.base import Storage, StorageFault


class Table:
    """Records, ordered by key. Reads see what is on disk, skip damaged records, and raise ``StorageFault``."""

    def __init__(self, name: str, storage: Storage, journal: Journal) -> None:
        self._name, self._storage, self._journal = name, storage, journal

    def get(self, key: bytes) -> bytes | None:
        """The value of ``key``."""
        return self._storage.get(self._name, key)

    def scan(self, first: bytes, after: bytes) -> Iterable[tuple[bytes, bytes]]:
        """The records with ``first <= key < after``."""
        return self._storage.scan(self._name, first, after)

    @property
    def is_damaged(self) -> bool:
        """Whether a read has met a damaged record."""
        return any(table == self._name for table, _ in self._storage.damaged())

    @property
    def fault(self) -> StorageFault | None:
        """Why writing to disk fails at present."""
        return self._journal.fault

    def write(
        self, puts: Iterable[tuple[bytes, bytes]], cuts: Iterable[tuple[bytes, bytes]], saved: Callable[[], None]
    ) -> None:
        """Remove the ranges ``cuts`` and store ``puts`` atomically, then call ``saved``.

        Writes keep their order, and share commits. While there is a ``fault`` they wait for the disk, so the caller
        has to limit them.
        """
        name = self._name
        self._journal.append([(name, *each) for each in puts], [(name, *each) for each in cuts], saved=saved)


def open_directory(data: Path) -> Storage | None:
    """The tables of a node that is not running, or None if no node has used ``data``. Raises ``StorageFault``."""
    from mesh.state.disk.memory import open_storage
    from mesh.state.disk.sqlite import FILE

    return open_storage(str(data)) if (data / FILE).is_file() else None
