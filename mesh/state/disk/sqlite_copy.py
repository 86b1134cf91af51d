"""``space.to_sqlite()``: writes a snapshot of tables into an ordinary SQLite file, for other tools."""

from __future__ import annotations

import errno
import os
import sqlite3
from collections.abc import Callable, Mapping
from contextlib import closing
from pathlib import Path

from gossamer.crdt.tables.mirror_database import Snapshot, quoted
from gossamer.crdt.tables.sql_tables import ID_COLUMN, TableModel, columns_of
from gossamer.crdt.tables.statement_run import SqlTable, read_table
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system.files import remove, rename_new, sync_folder
from gossamer.transport.system.private_files import create_private

_WHOLE_SECONDS = {"datetime": "????-??-?? ??:??:??", "time": "??:??:??"}  # patterns for GLOB, by the kind of a column


class _Draft(sqlite3.Connection):
    """A connection that allows weak references."""


def require_absent(path: Path) -> None:
    if os.path.lexists(path):
        raise FileExistsError(errno.EEXIST, "the file exists, so delete it or choose another name", str(path))


def write_copy(
    path: Path,
    draft: Path,
    snapshot: Snapshot,
    views: Mapping[str, SqlTable],
    tables: Mapping[str, TableModel],
    must_end: Callable[[], bool],
) -> None:
    """Create ``path`` by way of ``draft``, whole or not at all. Raises ``OSError`` and ``MirrorDamaged``."""
    try:
        create_private(draft).close()
    except OSError as failure:
        raise OSError(failure.errno, failure.strerror, str(path)) from None
    try:
        with closing(sqlite3.connect(draft, isolation_level=None, factory=_Draft)) as target:
            keep(target)  # a forked child that closed it would roll the file back
            target.execute("PRAGMA journal_mode = MEMORY")  # a draft needs no recovery
            target.execute("BEGIN")
            target.execute("PRAGMA user_version = 0")  # writes SQLite's header, also if there is no table
            for key, given in tables.items():
                insert = _create_table(target, key, given)
                for rows in read_table(snapshot, key, views[key]):
                    GATE.let_fork()
                    if must_end():
                        return
                    target.executemany(insert, rows)
                _pad_fractions(target, key, given)
            _create_indexes(target, tables)
            target.execute("COMMIT")
        if not must_end():
            rename_new(draft, path)
            sync_folder(path.parent)
    except sqlite3.Error as failure:
        is_full = getattr(failure, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
        raise OSError(errno.ENOSPC if is_full else errno.EIO, f"cannot write the copy: {failure}", str(path)) from None
    finally:
        remove(draft)


def _create_table(target: sqlite3.Connection, key: str, given: TableModel) -> str:
    """Create a table, and return the statement that inserts a row."""
    columns = [f"{ID_COLUMN} TEXT NOT NULL PRIMARY KEY"]
    columns += [f"{quoted(column.name)} {column.type}" for column in columns_of(given.model)]
    target.execute(f"CREATE TABLE {quoted(key)} ({', '.join(columns)})")
    return f"INSERT INTO {quoted(key)} VALUES ({', '.join('?' * len(columns))})"


def _pad_fractions(target: sqlite3.Connection, key: str, given: TableModel) -> None:
    """Give all times in a column a fraction if one has it. pandas drops those that differ in form from the first."""
    table = quoted(key)
    for column in columns_of(given.model):
        pattern = _WHOLE_SECONDS.get(column.kind)
        if pattern is None:
            continue
        GATE.let_fork()
        name = quoted(column.name)
        has_fraction = f"{name} GLOB '{pattern}.*'"
        if target.execute(f"SELECT 1 FROM {table} WHERE {has_fraction} LIMIT 1").fetchall():
            padded = f"substr({name}, 1, {len(pattern)}) || '.000000' || substr({name}, {len(pattern) + 1})"
            target.execute(
                f"UPDATE {table} SET {name} = {padded} WHERE {name} GLOB '{pattern}*' AND NOT {has_fraction}"
            )


def _create_indexes(target: sqlite3.Connection, tables: Mapping[str, TableModel]) -> None:
    taken = {key.lower() for key in tables}  # tables and indexes share their names
    for key, given in tables.items():
        for field in dict.fromkeys(given.index):
            name = f"ix_{key}_{field}".lower()
            while name in taken:
                name += "_"
            taken.add(name)
            target.execute(f"CREATE INDEX {quoted(name)} ON {quoted(key)} ({quoted(field)})")
