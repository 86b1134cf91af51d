"""``to_sqlite()``: writes a snapshot of tables into an ordinary SQLite file, for other tools."""

import errno
import os
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from gossamer.crdt.mirror.mirror_database import Snapshot, placeholders, quoted
from gossamer.crdt.mirror.sql_tables import ID_COLUMN, Column
from gossamer.crdt.mirror.statement_run import SqlTable, read_table
from gossamer.crdt.tables.cells import Cell
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system.files import remove, rename_new, sync_folder
from gossamer.transport.system.private_files import create_private

TABLES_SHOWN = 20  # in a message
_WHOLE_SECONDS = {"datetime": "????-??-?? ??:??:??", "time": "??:??:??"}  # patterns for GLOB, by the kind of a column


class CopiedTable(msgspec.Struct):
    columns: list[Column]
    indexed: tuple[str, ...]
    unfit_cells: int


class CopyPlan(msgspec.Struct):
    """All that a copy needs besides the rows."""

    tables: dict[str, CopiedTable]


class _Draft(sqlite3.Connection):
    """A connection that allows weak references."""


def require_absent(path: Path) -> None:
    if os.path.lexists(path):
        raise FileExistsError(errno.EEXIST, "the file exists, so delete it or choose another name", str(path))


def warn_of_unfit(path: Path, plan: CopyPlan) -> None:
    counts = {key: table.unfit_cells for key, table in plan.tables.items() if table.unfit_cells}
    if counts:
        places = listed([f"{count:,} in {key!r:.80}" for key, count in counts.items()])
        text = "the copy %s has NULL for missing or invalid values: %s. `invalid()` lists their records"
        log.warning(text, path, places)


def listed(items: Sequence[str]) -> str:
    rest = f" and {len(items) - TABLES_SHOWN} more" if len(items) > TABLES_SHOWN else ""
    return ", ".join(items[:TABLES_SHOWN]) + rest


class CopyFile:
    """Creates ``path`` by way of a draft, whole or not at all. Methods raise ``OSError``. End with ``discard``."""

    def __init__(self, path: Path, entropy: bytes) -> None:
        self._path = path
        self._draft = path.with_name(f".{path.name:.40}.{entropy.hex()}")
        self._target: _Draft | None = None
        self._tables: dict[str, CopiedTable] = {}

    def begin(self, plan: CopyPlan) -> None:
        """Create the empty tables, in place of all that was written before."""
        self.discard()
        try:
            create_private(self._draft).close()
        except OSError as failure:
            raise OSError(failure.errno, failure.strerror, str(self._path)) from None
        self._tables = plan.tables
        with self._writing() as target:
            target.execute("PRAGMA journal_mode = MEMORY")  # a draft needs no recovery
            target.execute("BEGIN")
            target.execute("PRAGMA user_version = 0")  # writes SQLite's header, also if there is no table
            for key, table in plan.tables.items():
                columns = [f"{ID_COLUMN} TEXT NOT NULL PRIMARY KEY"]
                columns += [f"{quoted(column.name)} {column.type}" for column in table.columns]
                target.execute(f"CREATE TABLE {quoted(key)} ({', '.join(columns)})")

    def insert(self, key: str, rows: Iterable[Sequence[Cell]]) -> None:
        width = 1 + len(self._tables[key].columns)
        with self._writing() as target:
            target.executemany(f"INSERT INTO {quoted(key)} VALUES ({placeholders(width)})", rows)

    def complete(self) -> None:
        with self._writing() as target:
            for key, table in self._tables.items():
                _pad_fractions(target, key, table.columns)
            _create_indexes(target, self._tables)
            target.execute("COMMIT")
        self._close()

    def publish(self) -> None:
        rename_new(self._draft, self._path)
        sync_folder(self._path.parent)

    def discard(self) -> None:
        self._close()
        remove(self._draft)

    def _close(self) -> None:
        if self._target is not None:
            self._target.close()
            self._target = None

    @contextmanager
    def _writing(self) -> Iterator[sqlite3.Connection]:
        try:
            if self._target is None:
                # A client's steps run one after the other, on any thread.
                target = sqlite3.connect(self._draft, isolation_level=None, factory=_Draft, check_same_thread=False)
                keep(target)  # a forked child that closed it would roll the file back
                self._target = target
            yield self._target
        except sqlite3.Error as failure:
            is_full = getattr(failure, "sqlite_errorcode", None) == sqlite3.SQLITE_FULL
            code = errno.ENOSPC if is_full else errno.EIO
            raise OSError(code, f"cannot write the copy: {failure}", str(self._path)) from None


def write_copy(
    file: CopyFile, plan: CopyPlan, snapshot: Snapshot, views: Mapping[str, SqlTable], must_end: Callable[[], bool]
) -> None:
    """Raises ``OSError``, ``MirrorDamaged`` and ``MirrorClosed``."""
    try:
        file.begin(plan)
        for key in plan.tables:
            for rows in read_table(snapshot, key, views[key]):
                GATE.let_fork()
                if must_end():
                    return
                file.insert(key, rows)
        file.complete()
        if not must_end():
            file.publish()
    except sqlite3.Error as failure:
        raise OSError(errno.EIO, f"cannot read the tables for the copy: {failure}") from None
    finally:
        file.discard()


def _pad_fractions(target: sqlite3.Connection, key: str, columns: Sequence[Column]) -> None:
    """Give all times in a column a fraction if one has it. pandas drops those that differ in form from the first."""
    table = quoted(key)
    for column in columns:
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


def _create_indexes(target: sqlite3.Connection, tables: Mapping[str, CopiedTable]) -> None:
    taken = {key.lower() for key in tables}  # tables and indexes share their names
    for key, table in tables.items():
        for field in dict.fromkeys(table.indexed):
            name = f"ix_{key}_{field}".lower()
            while name in taken:
                name += "_"
            taken.add(name)
            target.execute(f"CREATE INDEX {quoted(name)} ON {quoted(key)} ({quoted(field)})")
