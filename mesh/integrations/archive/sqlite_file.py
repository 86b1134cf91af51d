"""Opens a SQLite file that one process writes while others read it. These functions block."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from gossamer.transport.system.private_files import create_private, protect_sqlite_log

BUSY_S = 10.0  # the longest wait for another writer
PAGE_BYTES = 16 << 10  # each page of a commit costs two system calls
WAL_BYTES_MAX = 8 << 20  # bytes that stay allocated after a checkpoint


def connect(path: Path | None) -> sqlite3.Connection:
    """Open a database, in memory if there is no path. A new file is private to its owner, since it has task data."""
    is_new = path is not None and not path.exists()
    if path is not None and is_new:
        with suppress(FileExistsError):
            create_private(path).close()
    db = sqlite3.connect(path or ":memory:", isolation_level=None, timeout=BUSY_S, check_same_thread=False)
    try:
        if is_new:  # an existing file keeps the mode that its owner chose, and may be read-only
            db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = FULL")
        db.execute(f"PRAGMA wal_autocheckpoint = {WAL_BYTES_MAX // PAGE_BYTES // 2}")
        db.execute(f"PRAGMA journal_size_limit = {WAL_BYTES_MAX}")
        if path is not None:
            db.execute("PRAGMA schema_version").fetchall()  # the first read creates the log
            protect_sqlite_log(path)
    except BaseException:
        db.close()
        raise
    return db


@contextmanager
def transaction(db: sqlite3.Connection) -> Iterator[None]:
    """All writes of the block are committed, or none."""
    db.execute("BEGIN IMMEDIATE")
    try:
        yield
        db.execute("COMMIT")
    except BaseException:
        with suppress(sqlite3.Error):  # on a full disk SQLite has rolled back by itself
            db.execute("ROLLBACK")
        raise


def has_table(db: sqlite3.Connection, name: str) -> bool:
    return bool(db.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (name,)).fetchall())
