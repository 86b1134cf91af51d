"""The index files of a space's tables. They are derived data, and can be deleted while the node is stopped.

indexes/SPACE/mirror.db an SQLite copy, once a table is large. SPACE is a hash, since names are user input
indexes/SPACE/models the schema of the model that the node was last given for each table
"""

from __future__ import annotations

import contextlib
import hashlib
import shutil
import zlib
from pathlib import Path
from typing import TYPE_CHECKING

from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system.private_files import create_private, make_private_folder

if TYPE_CHECKING:
    from gossamer.crdt.tables.mirror_database import Connection

FOLDER = "indexes"
MODELS = "models"
LOG_PAGES_MAX = 65_536  # 256 MiB; high, since SQLite would checkpoint on the event loop, and the node uses a thread
_SUFFIXES = ("", "-wal", "-shm")
_MIRROR_FILES = "*/*.db*"


class IndexFiles:
    """The files of one space. The methods that connect raise ``OSError`` and SQLite's errors."""

    def __init__(self, directory: Path, stream: str) -> None:
        self._folder = directory / FOLDER / hashlib.sha256(stream.encode()).hexdigest()[:16]
        self._models = self._folder / MODELS
        self.mirror = self._folder / "mirror.db"

    def connect(self, cache_bytes: int) -> Connection:
        """Open or create the mirror."""
        from gossamer.crdt.tables.mirror_database import SHRINKING, Connection

        if not self.mirror.exists():
            self._make_folder()
            self.remove_mirror()  # the log of a deleted file would be applied to the new one
            create_private(self.mirror).close()
        connection = Connection(str(self.mirror), timeout=0)  # a checkpoint must not wait for a statement
        keep(connection)
        connection.execute(SHRINKING)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = NORMAL")  # a power cut may lose the last commits, but breaks nothing
        connection.execute(f"PRAGMA wal_autocheckpoint = {LOG_PAGES_MAX}")
        connection.execute("PRAGMA journal_size_limit = 8388608")
        connection.execute(f"PRAGMA cache_size = {-max(cache_bytes >> 10, 64)}")
        return connection

    def connect_again(self, mode: str) -> Connection:
        """Open the mirror for a statement with the ``mode`` "ro", or for a checkpoint with "rw"."""
        from gossamer.crdt.tables.mirror_database import Connection

        connection = Connection(f"{self.mirror.absolute().as_uri()}?mode={mode}", uri=True, cached_statements=0)
        keep(connection)
        return connection

    def read_models(self) -> bytes:
        """Return what ``write_models`` has stored, or nothing if that is missing or damaged."""
        with contextlib.suppress(OSError):
            stored = self._models.read_bytes()
            if stored[:4] == zlib.crc32(stored[4:]).to_bytes(4):
                return stored[4:]
        return b""

    def write_models(self, raw: bytes) -> None:
        """Store the encoded schemas of the tables. Raises ``OSError``."""
        self._make_folder()
        self._models.unlink(missing_ok=True)
        with create_private(self._models) as file:
            file.write(zlib.crc32(raw).to_bytes(4) + raw)

    def _make_folder(self) -> None:
        make_private_folder(self._folder.parent)
        make_private_folder(self._folder)

    def remove_mirror(self) -> None:
        for suffix in _SUFFIXES:
            with contextlib.suppress(OSError):
                self.mirror.with_name(self.mirror.name + suffix).unlink()

    def remove_all(self) -> None:
        shutil.rmtree(self._folder, ignore_errors=True)


def remove_mirrors(directory: Path) -> None:
    """Delete the indexes of all spaces."""
    with contextlib.suppress(OSError):
        for path in list((directory / FOLDER).glob(_MIRROR_FILES)):
            path.unlink()


def has_mirrors(directory: Path) -> bool:
    return any((directory / FOLDER).glob(_MIRROR_FILES))
