"""Detects a database whose structure is broken, and salvages its records into a new file.

Each key is stored twice: in its row, and in SQLite's index of the table. Damage seldom hits both. So a salvage rebuilds
a broken index without loss, and learns from an intact one exactly which rows are unreadable. It stores those with a
wrong checksum, so they are repaired or reported like any other damaged record.
"""

import sqlite3
from collections.abc import Collection, Iterator
from contextlib import closing, suppress
from itertools import count
from pathlib import Path
from typing import Any

from gossamer.mesh.state.disk.lost_data import LOSSES, WHOLE_FILE, Loss, Place, record_of
from gossamer.mesh.state.disk.sqlite_rows import (
    KEY,
    OWN_PREFIX,
    SHRINKABLE,
    VALUE,
    checksum,
    create_table,
    definition_of,
    is_intact,
)
from gossamer.transport.system.files import sync_folder
from gossamer.transport.system.private_files import create_private

# Python fails to decode SQLite's message if that quotes a damaged name.
SQLITE_ERRORS = (sqlite3.Error, UnicodeDecodeError)
_DRAFT = ".salvaged"


def is_broken(error: Exception) -> bool:
    """Whether ``error`` means that the file is damaged, as opposed to a full disk or a closed connection."""
    return _code_of(error) in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def is_malformed(error: Exception) -> bool:
    """Like ``is_broken``, for a statement that every intact file accepts. A damaged schema has no code of its own."""
    return is_broken(error) or _code_of(error) in (0, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG)


def _code_of(error: Exception) -> int:
    return int(getattr(error, "sqlite_errorcode", 0)) & 0xFF


def is_whole(connection: sqlite3.Connection, table: str = "") -> bool:
    """Whether the pages of the file or of one table are intact, and the indexes match. It verifies no checksum."""
    scope = f"'{table}'" if table else 1
    try:
        return bool(connection.execute(f"PRAGMA integrity_check({scope})").fetchall() == [("ok",)])
    except SQLITE_ERRORS as error:
        if is_malformed(error):
            return False
        raise


def has_schema(connection: sqlite3.Connection) -> bool:
    """Whether each table has its name and its columns. Some damage leaves a schema that is valid, but different."""
    select = "SELECT type, name, sql FROM sqlite_master WHERE type NOT IN ('index', 'trigger', 'view')"
    for kind, name, sql in connection.execute(select).fetchall():
        if not str(name).startswith(OWN_PREFIX) and (kind, sql) != ("table", f"CREATE TABLE {definition_of(name)}"):
            return False
    return True


def salvage(path: Path, *, may_lose_all: bool) -> bool:
    """Replace the file by one with all its readable records, and keep it as ``NAME.broken-N``.

    If no table can be read, it returns False and changes nothing, unless ``may_lose_all``. Raises ``OSError`` and
    SQLite's errors, and the file stays in place then.
    """
    draft = path.with_name(path.name + _DRAFT)
    draft.unlink(missing_ok=True)
    try:
        create_private(draft).close()
        if not _copy_readable(path, draft) and not may_lose_all:
            draft.unlink()
            return False
        names = (path.with_name(f"{path.name}.broken-{number}") for number in count(1))
        broken = next(name for name in names if not name.exists())
        for suffix in ("-wal", "-shm", ""):
            with suppress(FileNotFoundError):
                path.with_name(path.name + suffix).rename(broken.with_name(broken.name + suffix))
    except BaseException:
        draft.unlink(missing_ok=True)
        raise
    finish_salvage(path)
    return True


def finish_salvage(path: Path) -> None:
    """Put the new file in place, also if a crash has come between the two renames."""
    draft = path.with_name(path.name + _DRAFT)
    if draft.exists() and not path.exists():
        draft.rename(path)
        sync_folder(path.parent)


def _copy_readable(path: Path, draft: Path) -> bool:
    """Copy the records, and list what is missing. Returns whether any table was found."""
    with (
        closing(sqlite3.connect(path, isolation_level=None)) as source,
        closing(sqlite3.connect(draft, isolation_level=None)) as target,
    ):
        target.execute(SHRINKABLE)
        target.execute("PRAGMA journal_mode = MEMORY")  # an unfinished draft is never used
        target.execute("PRAGMA fullfsync = ON")
        target.execute("BEGIN")
        # This makes SQLite accept a file that is too short, and skip the tables whose definition is damaged.
        source.execute("PRAGMA writable_schema = ON")
        schema = _Walk(source, "SELECT CAST(tbl_name AS BLOB) FROM sqlite_master ORDER BY rowid")
        names = sorted({(name or b"").decode(errors="replace") for (name,) in schema})
        names = [name for name in names if not name.startswith(OWN_PREFIX)]
        # Where damage has changed the case of a letter, SQLite takes both names for the same table.
        tables = list({name.lower(): name for name in names if name.isidentifier()}.values())
        lost: list[Place] = [] if schema.is_complete and tables and tables == names else [WHOLE_FILE]
        for table in tables:
            lost += _TableCopy(source, target, table).run()
        _store_losses(target, lost)
        target.execute("COMMIT")
    return bool(tables)


def _store_losses(target: sqlite3.Connection, places: Collection[Place]) -> None:
    create_table(target, LOSSES)
    for place in places:
        table, key, value = record_of(place, Loss(is_unseen=True))
        target.execute(f'INSERT OR REPLACE INTO "{table}" VALUES (?, ?)', (key, checksum(table, key, value) + value))


class _Walk:
    """The rows of an ordered query, from both ends, each up to the first page that cannot be read."""

    def __init__(self, source: sqlite3.Connection, select: str) -> None:
        self._source = source
        self._select = select
        self.is_complete = False

    def __iter__(self) -> Iterator[Any]:
        with suppress(*SQLITE_ERRORS):
            yield from self._source.execute(self._select)
            self.is_complete = True
            return
        with suppress(*SQLITE_ERRORS):
            yield from self._source.execute(f"{self._select} DESC")


class _TableCopy:
    """Copies one table: first its rows, and then what only its index leads to."""

    def __init__(self, source: sqlite3.Connection, target: sqlite3.Connection, table: str) -> None:
        self._source = source
        self._target = target
        self._table = table

    def run(self) -> list[Place]:
        """Return the places that are lost."""
        table = self._table
        create_table(self._target, table)
        rows = _Walk(self._source, f'SELECT {KEY}, {VALUE} FROM "{table}" NOT INDEXED ORDER BY rowid')
        damaged = set()  # keys of rows
        lost = set()
        for key, stored in rows:
            if is_intact(table, key, stored):
                self._insert(key, stored)
            else:
                damaged.add(key)
        index = _Walk(self._source, f'SELECT {KEY}, rowid FROM "{table}" ORDER BY key')
        for key, rowid in index:
            if not self._target.execute(f'SELECT 1 FROM "{table}" WHERE key = ?', (key,)).fetchall():
                row_key, stored = self._row(rowid)
                damaged.discard(row_key)
                if is_intact(table, key, stored):
                    self._insert(key, stored)
                elif not is_intact(table, row_key, stored):  # else it is the key in the index that is damaged
                    self._insert(key, stored)
                    lost.add(key)
        if not index.is_complete:  # else these rows belong to another table, and a damaged pointer has led to them
            for key in sorted(damaged):
                self._insert(key, b"")
            lost |= damaged
        if not rows.is_complete and not index.is_complete:
            lost.add(b"")
        return [(table, key) for key in sorted(lost)]

    def _row(self, rowid: int) -> tuple[bytes, bytes]:
        with suppress(*SQLITE_ERRORS):
            for key, stored in self._source.execute(
                f'SELECT {KEY}, {VALUE} FROM "{self._table}" WHERE rowid = ?', (rowid,)
            ).fetchall():
                return key, stored
        return b"", b""

    def _insert(self, key: bytes, stored: bytes) -> None:
        self._target.execute(f'INSERT OR IGNORE INTO "{self._table}" VALUES (?, ?)', (key, stored))
