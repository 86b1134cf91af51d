"""Lets a forked child open a data directory that its parent had open at the fork.

SQLite keeps the index of a write-ahead log for each inode, in the process. The child would reuse its parent's, which is
out of date, and so lose commits. It must not close the inherited connections either (``process_forks.keep``). So it
gives each database a new inode.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from mesh.base.pinned_path import file_identity
from mesh.state.disk.index_files import remove_mirrors
from mesh.transport.system import files
from mesh.transport.system.private_files import create_private

_OPENERS: dict[tuple[int, int] | None, int] = {}  # the id of the process that has opened each open database


def record_open(database: Path) -> tuple[int, int] | None:
    """Record that this process has opened ``database``. Returns the argument for ``record_closed``."""
    identity = file_identity(database)
    _OPENERS[identity] = os.getpid()
    return identity


def record_closed(identity: tuple[int, int] | None) -> None:
    _OPENERS.pop(identity, None)


def renew_if_inherited(database: Path, draft: Path) -> None:
    """Replace ``database`` and those beside it by copies, if a parent of this process has opened it.

    The caller holds the directory's lock. Raises ``OSError``, and has then lost nothing.
    """
    if _OPENERS.get(file_identity(database), os.getpid()) == os.getpid():
        return
    folder = database.parent
    remove_mirrors(folder)  # they are derived from the database
    # It comes last, so that the next try repeats all after a failure.
    for path in sorted(folder.glob("*.db"), key=lambda path: path == database):
        files.remove(draft)
        try:
            with path.open("rb") as source, create_private(draft) as copy:
                shutil.copyfileobj(source, copy)
                copy.flush()
                os.fsync(copy.fileno())
            files.replace(draft, path)
        finally:
            files.remove(draft)
    files.sync_folder(folder)
