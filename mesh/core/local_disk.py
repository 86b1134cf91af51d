"""``context.disk``: the disk of this node, for extensions that need more than a ``store``."""

from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from gossamer.mesh.core.context_members import ContextMembers
from gossamer.mesh.core.runtime import Runtime
from gossamer.mesh.protocol.generations import read_stream
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.disk.temporary_copies import remove_stale_copies
from gossamer.mesh.state.disk.volume import directory_of, disk_space
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.base import Storage, StorageFault


class LocalDisk:
    """Raw tables, the health of the disk, and whether its data has come from a backup."""

    def __init__(self, runtime: Runtime, members: ContextMembers) -> None:
        self._id = runtime.identity.id
        self._storage = runtime.storage
        self._spaces = runtime.spaces
        self._members = members
        self.restore = runtime.restore  # None unless the data directory has come from a backup
        self.is_copy = self.restore is not None and self.restore.is_copy  # it runs apart from its original mesh

    def table(self, name: str) -> Table:
        """Return raw records, for a log that is written too often for a ``store``."""
        return Table(name, self._storage, self._spaces.journal)

    def hints(self) -> Table:
        """Return the shared table for records whose damage is no loss of data. Give the keys a prefix of their own."""
        return self.table(records.HINTS)

    async def flush(self) -> None:
        """Return when the writes to all spaces so far are on disk. Raises ``StorageFault``."""
        await self._spaces.flush()

    def save_restore(self) -> None:
        """Write the changed ``restore`` to disk, after all that was written before."""
        assert self.restore is not None
        self._spaces.keep([self.restore.record])

    def has_private_records(self) -> bool:
        """Whether the program has a record in a ``node.store``. Raises ``StorageFault``."""
        return not all(map(is_own_space, records.streams(self._storage, (records.STORE,))))

    def directory(self) -> Path | None:
        """Return where the data directory is now, if it is on a real disk."""
        return directory_of(self._storage)

    def remove_stale_copies(self) -> None:
        """Remove the temporary copies that killed backups have left in the data directory."""
        if (directory := directory_of(self._storage)) is not None:
            remove_stale_copies(directory, only_inside=True)

    def private_logs(self) -> Iterator[tuple[str, str, int, bool]]:
        """Yield each log of the private spaces: its stream, actor and length, and whether the other logs imply it."""
        for replica in self._spaces.holders.private_replicas():
            for actor, seq in replica.doc.clock.items():
                yield replica.name, actor, seq, replica.state.is_finished(actor)

    def log_ranges(self) -> Iterator[tuple[str, str, int, int]]:
        """Yield each log of all spaces: its stream and actor, how far it is compacted, and its length."""
        return self._spaces.logs.ranges()

    @staticmethod
    def title_of(stream: str) -> str:
        """Return the title of the space that ``stream`` is a generation of."""
        title, _ = read_stream(stream)
        return title

    @property
    def can_write(self) -> bool:
        """False from a failed write until a later one succeeds."""
        return self._members.peers[self._id].status != "full" and self._spaces.journal.fault is None

    def is_low(self, more_bytes: int = 0) -> bool:
        """Whether the volume is almost full, or would be with ``more_bytes``."""
        space = disk_space(self._storage)
        return space is not None and space._replace(free=space.free - more_bytes).is_low


class Table:
    """Records, ordered by key. Reads see what is on disk, skip damaged records, and raise ``StorageFault``."""

    def __init__(self, name: str, storage: Storage, journal: Journal) -> None:
        self._name = name
        self._storage = storage
        self._journal = journal

    def get(self, key: bytes) -> bytes | None:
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
        self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[tuple[bytes, bytes]], saved: Callable[[], None]
    ) -> None:
        """Remove the ranges ``deletes`` and store ``puts`` atomically, then call ``saved``.

        Writes keep their order, and share commits. While there is a ``fault`` they wait for the disk, so the caller
        has to limit them.
        """
        name = self._name
        self._journal.append([(name, *put) for put in puts], [(name, *key_range) for key_range in deletes], saved=saved)


def open_directory(data: Path) -> Storage | None:
    """The tables of a node that is not running, or None if no node has used ``data``. Raises ``StorageFault``."""
    from gossamer.mesh.state.disk.memory import open_storage
    from gossamer.mesh.state.disk.sqlite import FILE

    return open_storage(str(data)) if (data / FILE).is_file() else None
