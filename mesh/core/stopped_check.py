"""``gossamer check`` for a stopped node. It uses no network, so the node fetches what is lost at its next start."""

import sqlite3
from contextlib import closing, suppress
from pathlib import Path

from gossamer.mesh.core.directory_copy import ARCHIVE
from gossamer.mesh.core.stopped_node import verify_space
from gossamer.mesh.core.stored_members import disk_keys
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk import index_files, lost_data
from gossamer.mesh.state.disk.broken_files import is_whole
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.replica.repair import losses
from gossamer.mesh.state.replica.repair.losses import LostData


def check_directory(directory: Path, *, accepts: bool = False) -> list[LostData]:
    """Verify and salvage the data of a stopped node, store what is lost, and return it.

    Raises ``StorageFault``, which is ``StorageInUse`` if the node runs.
    """
    with closing(SqliteStorage(str(directory), is_thorough=True)) as storage:
        # Only the program has the models by which an index could be verified, and it builds a missing one.
        index_files.remove_mirrors(directory)
        for _ in storage.verify_rows():
            pass
        damaged = storage.damaged()
        streams = records.streams(storage)
        spaces = {records.stream_key(stream): verify_space(storage, stream, damaged) for stream in streams}
        stored = lost_data.read_losses(storage)
        found = losses.assess(stored, dict.fromkeys(storage.damaged()), spaces, disk_keys(storage))
        if accepts:
            found = losses.accepted(found)
        if found != stored:
            storage.commit(*lost_data.changes(stored, found))
        return [*losses.describe(found), *_check_archive(directory / ARCHIVE)]


def _check_archive(path: Path) -> list[LostData]:
    if not path.exists():
        return []
    with suppress(sqlite3.Error), closing(sqlite3.connect(path)) as archive:
        if is_whole(archive):
            return []
    return [LostData("", f"{path} is corrupt", "restore a backup, or move it away to start with a new one")]
