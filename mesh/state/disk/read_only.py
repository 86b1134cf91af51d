"""Reads the database where its node's connections cannot be used: after the stop, and in a forked child.

An ordinary connection that stays open would keep SQLite from merging its log into the file at a stop. One that stays in
a transaction would let the log of the next node grow without bound. So the connection that stays open is immutable:
it takes no locks, and ignores the log. It may therefore miss a record, or see half of a change. Each record has a
checksum, and is then looked up again through a short-lived ordinary connection.
"""

import sqlite3
import threading
import weakref
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from urllib.parse import quote

from gossamer.mesh.state.disk.sqlite import FILE
from gossamer.mesh.state.disk.sqlite_rows import CHECK_BYTES, checksum
from gossamer.transport.runtime.process_forks import keep

CACHE_KIB = 256  # for the upper pages of the tree; the blocks themselves are cached by their document


class ReadOnlyDatabase:
    """Looks up records whose value never changes, such as blocks. It may be used on any thread."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._lock = threading.Lock()
        self._immutable: sqlite3.Connection | None = None
        self._close: Callable[[], object] = lambda: None  # closes it, at the latest when this object is collected
        keep(self)

    def hold_open(self) -> None:
        """Keep the file readable even if it is removed. Call it again after each node that has written to it."""
        with self._lock, suppress(sqlite3.Error):  # without it, reads work for as long as the directory stays
            connection = _connect(self.directory, is_immutable=True)
            self._close()
            self._immutable = connection
            self._close = weakref.finalize(self, connection.close)
            self._close.atexit = False  # the program's own exit handlers may still read
            connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")

    def on_fork(self) -> None:
        """Call it in a forked child. The immutable connection may be used there, since it has no locks and no log."""
        self._lock = threading.Lock()

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return a record, or ``None`` if it is absent, damaged or unreadable."""
        with self._lock:
            value = None if self._immutable is None else _intact(self._immutable, table, key)
        if value is None:
            with suppress(sqlite3.Error), closing(_connect(self.directory, is_immutable=False)) as connection:
                value = _intact(connection, table, key)
        return value


def _connect(directory: Path, *, is_immutable: bool) -> sqlite3.Connection:
    uri = f"file:{quote(bytes(directory / FILE), safe='')}?mode=ro&immutable={int(is_immutable)}"
    return sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)


def _intact(connection: sqlite3.Connection, table: str, key: bytes) -> bytes | None:
    select = f'SELECT CAST(value AS BLOB) FROM "{table}" WHERE key = ? AND value IS NOT NULL'
    with suppress(sqlite3.Error):
        for (stored,) in connection.execute(select, (key,)).fetchall():
            value: bytes = stored[CHECK_BYTES:]
            if stored[:CHECK_BYTES] == checksum(table, key, value):
                return value
    return None
