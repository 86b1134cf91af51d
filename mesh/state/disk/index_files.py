"""The index files of a space's tables. They are derived data, and can be deleted while the node is stopped.

indexes/SPACE/mirror.db an SQLite copy, once a table is large or shared. SPACE is a hash, since names are user input
indexes/SPACE/former.db its predecessor, which a forked process has open
indexes/SPACE/token tells other processes whether that is current
indexes/SPACE/sql.db the tables that SQL has declared, once a connection has used them
indexes/SPACE/sql.current, sql.readable tell other processes how far that is current
indexes/SPACE/models the schema of the model that the node was last given for each table
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import zlib
from pathlib import Path
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.state.disk.mirror_token import clear_token
from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system import at_fork
from gossamer.transport.system.private_files import create_private, make_private_folder

if TYPE_CHECKING:
    from gossamer.crdt.mirror.mirror_database import Connection

FOLDER = "indexes"
MODELS = "models"
TOKEN = "token"
SQL_TOKENS = ("sql.current", "sql.readable")
LOG_PAGES_MAX = 32_768  # 256 MiB; high, since SQLite would checkpoint on the event loop, and the node uses a thread
SQL_LOG_BYTES = 4 << 20  # a longer log of the declared tables is checkpointed, as SQLite would do by default
# Some builds overwrite what is deleted, for which a full disk has no room. An erasure wipes the whole file.
QUICK_DELETES = "PRAGMA secure_delete = OFF"
READER_CACHE_BYTES = 8 << 20  # at most, for each connection of another process. Each commit empties it
_SUFFIXES = ("", "-wal", "-shm")
_MIRROR_FILES = "*/*.db*"

_CONNECTED: WeakKeyDictionary[Connection, object] = WeakKeyDictionary()  # each with the ``file_identity`` of its file
_INHERITED: set[object] = set()  # the files that a parent of this process had open at the fork


def _in_child() -> None:
    _INHERITED.update(identity for connection, identity in _CONNECTED.items() if connection.is_open)


at_fork(_in_child)


class IndexFiles:
    """The files of one space. The methods that connect raise ``OSError`` and SQLite's errors."""

    def __init__(self, directory: Path, stream: str) -> None:
        self._folder = directory / FOLDER / hashlib.sha256(stream.encode()).hexdigest()[:16]
        self._models = self._folder / MODELS
        self.mirror = self._folder / "mirror.db"
        self.token = self._folder / TOKEN
        self.sql = self._folder / "sql.db"
        self.sql_current, self.sql_readable = (self._folder / name for name in SQL_TOKENS)
        self._former = self._folder / "former.db"

    def connect(self, cache_bytes: int) -> Connection:
        """Open or create the mirror."""
        from gossamer.crdt.mirror.mirror_database import FILE_OPTIONS, Connection

        if not self.mirror.exists():
            self.make_folder()
            self.remove_mirror()  # the log of a deleted file would be applied to the new one
            create_private(self.mirror).close()
        connection = Connection(str(self.mirror), timeout=0)  # a checkpoint must not wait for a statement
        _register(connection, self.mirror)
        connection.executescript(FILE_OPTIONS)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")  # a power cut may lose the last commits, but breaks nothing
        connection.execute(f"PRAGMA wal_autocheckpoint = {LOG_PAGES_MAX}")
        connection.execute("PRAGMA journal_size_limit = 8388608")
        connection.execute(f"PRAGMA cache_size = {-max(cache_bytes >> 10, 64)}")
        return connection

    def connect_again(self, mode: str) -> Connection:
        """Open the mirror for a statement with the ``mode`` "ro", or for a checkpoint with "rw"."""
        return _connect_existing(self.mirror, mode, cached_statements=0)

    def connect_reader(self) -> Connection:
        """Open the mirror beside its node. It never waits for a lock, since the node can answer in its place."""
        connection = _connect_existing(self.mirror, "ro", timeout=0)
        connection.execute(f"PRAGMA cache_size = {-(READER_CACHE_BYTES >> 10)}")
        return connection

    def create_sql(self, cache_bytes: int) -> Connection:
        """Open or create the file of the declared tables, for the node. Its caller makes the checkpoints."""
        if not self.sql.exists():
            self.make_folder()
            for path in _files_of(self.sql):
                _wipe(path)
            create_private(self.sql).close()
        connection = self.connect_sql(timeout=0)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")
        connection.execute(QUICK_DELETES)
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        connection.execute(f"PRAGMA journal_size_limit = {SQL_LOG_BYTES}")
        connection.execute(f"PRAGMA cache_size = {-max(cache_bytes >> 10, 64)}")
        return connection

    def has_long_sql_log(self) -> bool:
        """The first commit after a complete checkpoint shortens it. Raises ``OSError``."""
        return Path(f"{self.sql}-wal").stat().st_size > SQL_LOG_BYTES

    def connect_sql(self, **options: Any) -> Connection:
        return _connect_existing(self.sql, "rw", **options)

    def read_models(self) -> bytes:
        """Return what ``write_models`` has stored, or nothing if that is missing or damaged."""
        with contextlib.suppress(OSError):
            stored = self._models.read_bytes()
            if stored[:4] == zlib.crc32(stored[4:]).to_bytes(4):
                return stored[4:]
        return b""

    def write_models(self, raw: bytes) -> None:
        """Store the encoded schemas of the tables. Raises ``OSError``."""
        self.make_folder()
        draft = self._models.with_name(f"{MODELS}.new")  # so that a kill leaves the former ones
        draft.unlink(missing_ok=True)
        with create_private(draft) as file:
            file.write(zlib.crc32(raw).to_bytes(4) + raw)
        draft.replace(self._models)

    def make_folder(self) -> None:
        make_private_folder(self._folder.parent)
        make_private_folder(self._folder)

    def remove_mirror(self) -> None:
        """Delete the mirror, which the node must have closed."""
        clear_token(self.token)
        for path in _files_of(self.mirror):
            _wipe(path)

    def retire_mirror(self) -> None:
        """Make room for a copy of the open mirror. The file keeps a name, so that an erasure can still empty it."""
        self.remove_former()
        for path, former in zip(_files_of(self.mirror), _files_of(self._former), strict=True):
            with contextlib.suppress(OSError):
                path.rename(former)

    def remove_former(self) -> None:
        for path in _files_of(self._former):
            _wipe(path)

    def clear_sql_tokens(self) -> None:
        clear_token(self.sql_current)
        clear_token(self.sql_readable)

    def remove_sql(self) -> None:
        """Delete the file of the declared tables, which the node must have closed."""
        self.clear_sql_tokens()
        for path in _files_of(self.sql):
            _wipe(path)

    def remove_all(self) -> None:
        self.remove_mirror()
        self.remove_former()
        self.remove_sql()
        shutil.rmtree(self._folder, ignore_errors=True)


def _connect_existing(database: Path, mode: str, **options: Any) -> Connection:
    from gossamer.crdt.mirror.mirror_database import Connection

    connection = Connection(uri_of(database, mode), uri=True, **options)
    _register(connection, database)
    return connection


def uri_of(database: Path, mode: str) -> str:
    return f"{database.absolute().as_uri()}?mode={mode}"


def _register(connection: Connection, database: Path) -> None:
    keep(connection)
    _CONNECTED[connection] = file_identity(database)


def inherited_identity(database: Path) -> tuple[int, int] | None:
    """The ``file_identity`` of a database, if this process cannot read that file (see ``inherited``)."""
    identity = file_identity(database) if _INHERITED else None
    return identity if identity in _INHERITED else None


def intact_identity(database: Path) -> tuple[int, int] | None:
    """The ``file_identity`` of a database, or None if it is missing or being deleted."""
    with contextlib.suppress(OSError):
        if database.stat().st_size:
            return file_identity(database)
    return None


def remove_mirrors(directory: Path) -> None:
    """Delete the indexes of all spaces."""
    with contextlib.suppress(OSError):
        for path in sorted((directory / FOLDER).glob(_MIRROR_FILES)):
            for token in (TOKEN, *SQL_TOKENS):
                clear_token(path.with_name(token))
            _wipe(path)


def _wipe(path: Path) -> None:
    """Empty and delete a file, so that an idle reader which has it open keeps neither its content nor its space.

    Clear the token first, and wipe a database before its log. A busy reader then notices (``MirrorReader``).
    """
    with contextlib.suppress(OSError):
        if not path.name.endswith("-shm"):  # it is mapped, and has no content
            os.truncate(path, 0)
    with contextlib.suppress(OSError):
        path.unlink()


def _files_of(database: Path) -> list[Path]:
    return [database.with_name(database.name + suffix) for suffix in _SUFFIXES]


def has_mirrors(directory: Path) -> bool:
    return any((directory / FOLDER).glob(_MIRROR_FILES))
