"""Copies a table of a SQLite file with its declaration, or the rows of a text file, through a SQL connection.

One transaction holds only so much. So a large table is first inserted and rolled back, which tries all constraints, and
is then committed in parts, so that a second run completes one that was interrupted. That run finds the rows by their
keys, so a file without keys has to fit into one transaction.
"""

import sqlite3
from collections.abc import Iterator
from itertools import chain, islice
from typing import Any

from msgspec.msgpack import Encoder

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import VALUE_BYTES_MAX, check_key, pack
from gossamer.crdt.declared.layout import TableLayout, layout_of
from gossamer.crdt.declared.syntax import folded
from gossamer.crdt.mirror.mirror_database import placeholders, quoted
from gossamer.crdt.table_files.declared_rows import TextTable
from gossamer.crdt.table_files.problems import BadFile, Problem
from gossamer.crdt.table_files.sheet import IGNORE_REMEDY
from gossamer.crdt.table_files.sqlite_rows import SqliteTable
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.output.progress import ProgressLine
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.dbapi.pragmas import user_version

PART_ROWS = 50_000  # a node stores that many in about a second
PART_BYTES = 8 << 20

_encode = Encoder().encode


def is_declared(db: sqlite3.Connection, table: str) -> bool:
    select = "SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = ? COLLATE NOCASE"
    return bool(db.execute(select, (table,)).fetchall())


def _refuse_changed_rows(count: int) -> None:
    if count:
        text = f"the table has other rows with the same keys or rowids, which this file would replace: {count:,}"
        remedy = "if they are the same rows, pass --update or --missing; otherwise give them keys of their own"
        raise BadFile([Problem(text, remedy)])


class SqliteImport:
    """With ``keeps_existing``, a row whose key exists is left out. Otherwise it replaces the file's columns there.

    Each SQLite file counts its keys from 1, so an equal key may be another row. Only ``updates`` lets it change that.
    """

    def __init__(
        self,
        db: sqlite3.Connection,
        source: SqliteTable | TextTable,
        progress: ProgressLine,
        *,
        keeps_existing: bool,
        updates: bool,
        ignores_other_columns: bool,
    ) -> None:
        self._db = db
        self._source = source
        self._progress = progress
        self._keeps_existing = keeps_existing
        self._may_change_counted_rows = updates or not isinstance(source, SqliteTable)
        self._ignores_other_columns = ignores_other_columns
        self._number = 0  # how many rows it has begun to insert
        self._changed = 0  # how many of those were new, or differed from the stored row
        self._has_keys = True  # whether the file determines the key of each row

    def run(self, *, is_dry: bool) -> int:
        """Return how many rows were added. Raises ``BadFile`` before it writes, and later ``ControlError``."""
        try:
            layout = self._begin()
            if not self._source.columns:  # an empty file of JSON
                return 0
            before = self._count()
            parts = sum(1 for _ in self._insert_parts(layout, "checking"))
            added = self._count() - before
            if layout.is_generated and not self._may_change_counted_rows:
                _refuse_changed_rows(self._changed - added)
            if (parts <= 1 or not self._has_keys) and not is_dry:
                self._commit_whole()
                return added
        except sqlite3.IntegrityError as refused:
            raise BadFile([Problem(str(refused), "correct it in the file", self._source.row_number)]) from None
        except sqlite3.Error as failed:
            raise ControlError(str(failed)) from None
        finally:
            self._db.rollback()
        if not is_dry:
            self._commit_parts()
        return added

    def _commit_whole(self) -> None:
        try:
            self._db.commit()
        except sqlite3.DataError as too_large:
            raise ControlError(str(too_large), "split the file, or give each row its primary key") from None
        except KeyboardInterrupt:
            self._progress.close()
            complain("the node writes all rows or none", "check the table before you import again")
            raise

    def _commit_parts(self) -> None:
        written = 0  # a commit that fails may have written one more part

        def outcome() -> str:
            return f"the import ended after {written:,} to {self._number:,} of {self._source.count:,} rows"

        remedy = "run it again for the rest"
        try:
            for _ in self._insert_parts(self._begin(), "writing"):
                self._db.commit()
                written = self._number
        except (sqlite3.Error, BadFile) as failed:
            raise ControlError(f"{outcome()}: {failed}", remedy) from None
        except KeyboardInterrupt:
            self._progress.close()
            complain(outcome(), remedy)
            raise

    def _begin(self) -> TableLayout:
        """Begin a transaction in which the table exists."""
        self._db.execute("BEGIN")
        if isinstance(self._source, SqliteTable) and self._source.user_version:
            self._take_version(self._source.user_version)
        if not is_declared(self._db, self._source.name):
            for statement in self._source.statements:
                try:
                    self._db.execute(statement)
                except sqlite3.Error as refused:
                    raise BadFile([Problem(str(refused), "create the table yourself, and import again")]) from None
        return layout_of(self._db, self._source.name)

    def _take_version(self, version: int) -> None:
        """The app must neither migrate the imported rows again, nor skip a migration that they lack."""
        present = user_version(self._db)
        if not present and not self._db.execute("SELECT 1 FROM sqlite_master").fetchall():
            self._db.execute(f"PRAGMA user_version = {version}")
        elif present not in (0, version):
            text = f"its user_version is {version}, and that of the directory is {present}"
            raise BadFile([Problem(text, "migrate the older one first, or set the file's user_version to 0")])

    def _count(self) -> int:
        count: int = self._db.execute(f"SELECT count(*) FROM {quoted(self._source.name)}").fetchone()[0]
        return count

    def _insert_parts(self, layout: TableLayout, stage: str) -> Iterator[None]:
        columns = self._columns(layout)
        needs_ids = layout.is_generated and folded(layout.key[0]) not in map(folded, columns)
        rows = self._source.rows_with_ids(columns) if needs_ids else None
        if rows is None:
            rows = self._source.rows(columns)
        else:
            columns = [*columns, *layout.key]
        places = {folded(name): at for at, name in enumerate(columns)}
        key_places = [places[name] for name in map(folded, layout.key) if name in places]
        names = ", ".join(map(quoted, columns))
        insert = f"INSERT INTO {quoted(layout.name)} ({names}) VALUES ({placeholders(len(columns))})"
        self._has_keys = len(key_places) == len(layout.key)
        if self._has_keys:
            assignments = ", ".join(f"{quoted(name)} = excluded.{quoted(name)}" for name in columns)
            action = "NOTHING" if self._keeps_existing else f"UPDATE SET {assignments}"
            if layout.is_generated and not (self._keeps_existing or self._may_change_counted_rows):
                stored = ", ".join(f"{quoted(name)} COLLATE BINARY" for name in columns)
                action += f" WHERE ({stored}) IS NOT ({', '.join(f'excluded.{quoted(name)}' for name in columns)})"
            insert += f" ON CONFLICT ({', '.join(map(quoted, layout.key))}) DO {action}"
        elif self._keeps_existing:
            raise BadFile([Problem("its rows have no primary key, so --missing cannot find them", "leave that out")])

        def part(remaining: Iterator[tuple[Any, ...]]) -> Iterator[tuple[Any, ...]]:
            end = self._number + PART_ROWS
            size = 0
            for row in remaining:
                self._number += 1
                size += self._checked_size(row, columns)
                if key_places and not layout.is_generated:
                    self._check_key(layout, [row[at] for at in key_places])
                elif key_places and row[key_places[0]] is None:
                    self._has_keys = False
                yield row
                if self._number == end or size >= PART_BYTES:
                    return

        self._number = self._changed = 0
        first = [*islice(rows, 1)]
        while True:  # also an empty table has one part, with its declaration
            self._changed += self._db.executemany(insert, part(chain(first, rows))).rowcount
            self._progress(stage, self._number, self._source.count)
            yield
            if not (first := [*islice(rows, 1)]):
                return

    def _columns(self, layout: TableLayout) -> list[str]:
        known = {*map(folded, layout.names)}
        columns = [name for name in self._source.columns if folded(name) in known]
        others = [name for name in self._source.columns if folded(name) not in known]
        if others and not (self._ignores_other_columns and columns):
            remedy = f"add it with ALTER TABLE; {IGNORE_REMEDY}"
            raise BadFile([Problem("the declared table has no such column", remedy, column=others[0])])
        return columns

    def _checked_size(self, row: tuple[Any, ...], columns: list[str]) -> int:
        size = len(_encode(row))
        for column, cell in zip(columns, row, strict=True) if size >= VALUE_BYTES_MAX else ():
            try:
                pack(cell)
            except InvalidValue as wrong:
                raise BadFile(
                    [Problem(str(wrong), "shorten it in the file", self._source.row_number, column)]
                ) from None
        return size

    def _check_key(self, layout: TableLayout, key: list[Any]) -> None:
        if None in key:
            raise BadFile([Problem("its primary key is NULL", "give it one in the file", self._source.row_number)])
        try:
            check_key(layout.id_of(key))
        except InvalidValue as wrong:
            raise BadFile(
                [Problem(str(wrong), "shorten its primary key in the file", self._source.row_number)]
            ) from None
