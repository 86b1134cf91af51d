"""Carries the schemas of tables through a backup, so that SQL can read a restored node before any program has run.

They travel as records in the copy of the database, so a backup needs no further files.
"""

import re
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

from gossamer.mesh.state.disk.index_files import FOLDER, MODELS
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from gossamer.mesh.state.disk.sqlite_rows import checksum, create_table
from gossamer.transport.system.private_files import create_private, make_private_folder

TABLE = "packed_models"  # the content of each file, by the name of its folder
FOLDER_NAME = re.compile(rb"[0-9a-f]{16}")  # this also keeps a record from naming a path elsewhere


def pack_models(directory: Path, copy: sqlite3.Connection) -> None:
    """Store the schemas of a data directory in the ``copy`` of its database. Raises ``sqlite3.Error``."""
    with copy:
        copy.execute(f"DROP TABLE IF EXISTS {TABLE}")  # a stored database may still have those of a restore
        for path in (directory / FOLDER).glob(f"*/{MODELS}"):
            with suppress(OSError):  # the node may have dropped the space meanwhile
                key = path.parent.name.encode()
                content = path.read_bytes()
                create_table(copy, TABLE)
                copy.execute(f"INSERT INTO {TABLE} VALUES (?, ?)", (key, checksum(TABLE, key, content) + content))


def unpack_models(directory: Path) -> None:
    """Move the schemas from a restored database to their files. Raises ``StorageFault`` and ``OSError``."""
    with closing(SqliteStorage(str(directory))) as storage:
        packed = list(storage.scan(TABLE, b"", b"\xff"))
        for key, content in packed:
            if FOLDER_NAME.fullmatch(key):
                folder = directory / FOLDER / key.decode()
                make_private_folder(folder.parent)
                make_private_folder(folder)
                with create_private(folder / MODELS) as file:
                    file.write(content)
        if packed:
            storage.commit([], [(TABLE, b"", b"\xff")])
