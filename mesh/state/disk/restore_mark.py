"""Marks a data directory as restored from a backup, or as a copy for inspection.

The mark is never removed. Data that must not be trusted after a restore is stored with the ``id`` of the mark: the id
of the node's own log, the log of a voter, and open records of tasks. Data with any other id has come from the backup.
"""

from contextlib import closing
from pathlib import Path

from msgspec import Struct, msgpack

from gossamer.mesh.base import lineage
from gossamer.mesh.base.extensions import MANIFESTS
from gossamer.transport.base import MILLISECOND, Env, Put, Records, Storage

TABLE = "restored"
MARK = b"mark"
ID_BYTES = 8


class RestoreMark(Struct, array_like=True):
    """The last restore of a directory. Its first start sets ``id`` and ``at_ms``."""

    is_copy: bool
    id: bytes = b""
    at_ms: int = 0
    # The steps of recovery that the node has completed since the restore.
    has_former_writes: bool = False  # it has fetched what it wrote after the backup, as far as any member has that
    has_rights: bool = False  # its new logs have the rights of the former ones in bounded counters
    has_rejoined_voters: bool = False  # it votes with a new log, or is no voter

    @property
    def record(self) -> Put:
        return TABLE, MARK, msgpack.encode(self)


def mark_restored(directory: Path, *, as_copy: bool = False) -> None:
    """Mark a directory that was unpacked from a backup, before a node starts on it. Raises ``StorageFault``."""
    from gossamer.mesh.state.disk.sqlite import SqliteStorage

    with closing(SqliteStorage(str(directory))) as storage:
        write_mark(storage, as_copy=as_copy)


def write_mark(storage: Storage, *, as_copy: bool = False) -> None:
    # The backup of a copy gives a copy, since its writes were never meant for the mesh.
    former = read_mark(storage)
    mark = RestoreMark(as_copy or (former is not None and former.is_copy))
    dropped = [keys for manifest in MANIFESTS for keys in manifest.dropped_at_restore]
    storage.commit([mark.record], [*dropped, lineage.KEYS])  # a later backup of the original has more than this one


def read_mark(storage: Records) -> RestoreMark | None:
    raw = storage.get(TABLE, MARK)
    return None if raw is None else msgpack.decode(raw, type=RestoreMark)


def open_mark(storage: Storage, env: Env) -> RestoreMark | None:
    """Return the mark, if there is one. The first start after a restore also chooses and stores its id."""
    mark = read_mark(storage)
    if mark is not None and not mark.id:
        mark.id = env.entropy(ID_BYTES)
        mark.at_ms = env.now() // MILLISECOND
        storage.commit([mark.record])
    return mark
