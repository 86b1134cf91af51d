"""The record by which a data directory knows that it was restored from a backup, or is a copy to look into."""

from __future__ import annotations

import os
import time
from contextlib import closing
from pathlib import Path

from msgspec import Struct, msgpack

from mesh.transport.base import MILLISECOND, Records, Storage

TABLE = "restored"
MARK = b"mark"
ID_BYTES = 16


class RestoreMark(Struct, array_like=True, frozen=True):
    """One restore. ``id`` is random, so it differs between two restores of one file."""

    id: bytes
    at_ms: int
    is_copy: bool


def mark_restored(directory: Path, *, as_copy: bool = False) -> None:
    """Mark a directory that was unpacked from a backup, before a node starts on it. Raises ``StorageFault``."""
    from mesh.state.disk.sqlite import SqliteStorage

    with closing(SqliteStorage(str(directory))) as storage:
        write_mark(storage, RestoreMark(os.urandom(ID_BYTES), time.time_ns() // MILLISECOND, as_copy))


def write_mark(storage: Storage, mark: RestoreMark) -> None:
    storage.commit([(TABLE, MARK, msgpack.encode(mark))])


def read_mark(storage: Records) -> RestoreMark | None:
    raw = storage.get(TABLE, MARK)
    return None if raw is None else msgpack.decode(raw, type=RestoreMark)
