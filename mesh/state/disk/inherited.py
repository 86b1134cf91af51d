"""Lets a forked child open a data directory that its parent had open at the fork.

SQLite keeps the index of a write-ahead log for each inode, in the process. The child would reuse its parent's, which is
out of date, and so lose commits. It must not close the inherited connections either (``process_forks.keep``). So it
gives each database a new inode.
"""

import os
from functools import partial
from pathlib import Path

from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.state.disk.index_files import remove_mirrors
from gossamer.transport.system import files
from gossamer.transport.system.private_files import create_private

OPENERS: dict[object, int] = {}  # the id of the process that has opened each open database, by its ``file_identity``


def renew_if_inherited(database: Path, draft: Path) -> None:
    """Replace ``database`` and those beside it by copies, if a parent of this process has opened it.

    The caller holds the directory's lock. Raises ``OSError``, and has then lost nothing.
    """
    if OPENERS.get(file_identity(database), os.getpid()) == os.getpid():
        return
    remove_mirrors(database.parent)  # they are derived from the database
    # ``database`` is replaced last, so that after a failure the next try copies all files again.
    for path in sorted(database.parent.glob("*.db"), key=lambda path: path == database):
        with path.open("rb") as source:
            files.write_atomically(path, iter(partial(source.read, 1 << 20), b""), draft=draft, create=create_private)
