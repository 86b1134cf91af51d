"""Finds what a transaction has changed. Temporary triggers note the keys, so savepoints undo these notes too."""

import sqlite3
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.errors import ChangeTooLarge
from gossamer.crdt.declared.changeset import Changeset, RowChanges, SchemaChange
from gossamer.crdt.declared.derived_schema import GENERATIONS
from gossamer.crdt.declared.layout import Key, TableLayout, layout_of
from gossamer.crdt.engine.change import LARGE_CHANGE_BYTES_MAX
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.crdt.tables.edits import is_same
from gossamer.mesh.control.client.transaction import WRITES_MAX
from gossamer.mesh.dbapi.client_file import MASTER, clear_temporary
from gossamer.mesh.dbapi.errors import translated, with_code

FETCHED_TOGETHER = 64  # rows between two checks of their size

START = quoted(f"{OWN_PREFIX}start")  # the savepoint before a transaction's first statement
_KEYS = quoted(f"{OWN_PREFIX}changed keys")
_SCHEMA_CHANGES = quoted(f"{OWN_PREFIX}schema changes")
_STATEMENT = "gossamer_statement"  # a function that returns the number of the running statement

_encode = msgspec.msgpack.Encoder().encode


class _Existing(NamedTuple):
    """A key that may have had a row before the transaction. Its ``cells`` are None if it has none now."""

    key: Key
    cells: Any
    is_reused: bool  # another row has taken the place of that one


class Capture:
    """It serves the transactions of ``connection`` until the schema of its file changes. Create it outside of one."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._statement = SimpleNamespace(number=0)
        # It runs no Python code, in which SQLite would turn Ctrl-C into an error of its own.
        connection.create_function(_STATEMENT, 0, partial(getattr, self._statement, "number"))
        clear_temporary(connection)
        connection.execute("BEGIN")
        try:
            select = f"SELECT name FROM {MASTER} WHERE type = 'table' AND name NOT GLOB 'sqlite_*'"
            self._layouts = [layout_of(connection, name) for (name,) in connection.execute(select).fetchall()]
            ((self.schema_version,),) = connection.execute("PRAGMA schema_version").fetchall()
            self._create_triggers()
            connection.commit()  # only temporary tables have changed
        finally:
            connection.rollback()

    def _create_triggers(self) -> None:
        run = self.connection.execute
        width = max((len(layout.key) for layout in self._layouts), default=1)
        parts = ", ".join(f"k{at}" for at in range(width))
        # The first note of a key tells whether the row is new.
        run(f"CREATE TEMP TABLE {_KEYS} (number, is_new, is_reused, deleted_by, {parts}, UNIQUE (number, {parts}))")
        run(f"CREATE TEMP TABLE {_SCHEMA_CHANGES} (position PRIMARY KEY, action, tbl, text) WITHOUT ROWID")
        for number, layout in enumerate(self._layouts):
            padding = ["0"] * (width - len(layout.key))
            old, new = (", ".join([f"{row}.{quoted(it)}" for it in layout.key] + padding) for row in ("OLD", "NEW"))
            note = f"INSERT INTO {_KEYS} VALUES ({number}"
            if_noted = f"ON CONFLICT (number, {parts}) DO"
            reuse = f"{note}, 1, 0, NULL, {new}) {if_noted} UPDATE SET is_reused = 1"
            bodies = {
                # REPLACE deletes and inserts in one statement. Programs use it as an upsert, so the row stays the same.
                "INSERT": f"{reuse} WHERE deleted_by IS NOT {_STATEMENT}();",
                "UPDATE": f"{note}, 0, 0, NULL, {old}) {if_noted} NOTHING; {reuse} WHERE ({old}) IS NOT ({new});",
                "DELETE": f"{note}, 0, 0, {_STATEMENT}(), {old}) {if_noted} UPDATE SET deleted_by = {_STATEMENT}();",
            }
            for event, body in bodies.items():
                name = quoted(f"{OWN_PREFIX}{number}:{event}")
                run(f"CREATE TEMP TRIGGER {name} AFTER {event} ON main.{quoted(layout.name)} BEGIN {body} END")

    def begin_statement(self) -> None:
        self._statement.number += 1

    def note_schema_change(self, change: SchemaChange) -> None:
        insert = f"INSERT INTO {_SCHEMA_CHANGES} SELECT count(*), ?, ?, ? FROM {_SCHEMA_CHANGES}"
        self.connection.execute(insert, msgspec.structs.astuple(change))

    def changeset(self, *, has_schema_changes: bool) -> Changeset:
        """Return the changes since the savepoint ``START``. It may roll back to there, to read the former rows.

        Raises ``DataError`` if they are too large, and ``IntegrityError`` for a key that is NULL.
        """
        run = self.connection.execute
        listed = run(f"SELECT action, tbl, text FROM {_SCHEMA_CHANGES} ORDER BY position") if has_schema_changes else ()
        schema = [SchemaChange(*change) for change in listed]
        fates = {change.table: change.action for change in schema if change.action.endswith("table")}
        reader = _Reader(self.connection)
        created = [layout_of(self.connection, name) for name, fate in fates.items() if fate == "create table"]
        changes = [reader.whole_table(layout) for layout in created]
        compared = []
        for (number,) in run(f"SELECT DISTINCT number FROM {_KEYS}").fetchall():
            former = self._layouts[number]
            if former.name not in fates:
                layout = layout_of(self.connection, former.name) if schema else former
                rows, existing = reader.noted_rows(layout, number)
                changes.append(rows)
                if existing:
                    compared.append((rows, existing, former, layout))
        if compared:
            run(f"ROLLBACK TO {START}")
        for rows, existing, former, layout in compared:
            reader.compare(rows, existing, former, layout)
        return Changeset(schema, [rows for rows in changes if rows])


class _Reader:
    """Reads the rows for one changeset, and stops once that is too large."""

    def __init__(self, connection: Connection) -> None:
        self._run = connection.execute
        self._count = 0
        self._size = 0

    def whole_table(self, layout: TableLayout) -> RowChanges:
        changes = RowChanges(layout.name, tuple(layout.names))
        width = len(layout.key)
        cursor = self._run(f"SELECT {_selected([*layout.key, *layout.names])} FROM main.{quoted(layout.name)} AS t")
        for rows in _batches(cursor):
            inserted = {_id_of(layout, row[:width]): row[width:] for row in rows}
            self._add_size(len(rows), inserted)
            changes.inserted.update(inserted)
        return changes

    def noted_rows(self, layout: TableLayout, number: int) -> tuple[RowChanges, list[_Existing]]:
        """Return the new rows, and all others."""
        changes = RowChanges(layout.name, tuple(layout.names))
        width = len(layout.key)
        keys = ", ".join(f"k{at}" for at in range(width))
        match = " AND ".join(f"t.{quoted(name)} IS noted.k{at}" for at, name in enumerate(layout.key))
        exists = f"t.{quoted(layout.rowid or layout.key[0])} NOTNULL"
        cursor = self._run(
            f"SELECT noted.is_new, noted.is_reused, {exists}, {keys}, {_selected(layout.names)} "
            f"FROM {_KEYS} AS noted NOT INDEXED LEFT JOIN main.{quoted(layout.name)} AS t ON {match} "
            f"WHERE noted.number = {number}"
        )
        existing = []
        for rows in _batches(cursor):
            inserted = {}
            for row in rows:
                is_new, is_reused, is_present = row[:3]
                key, cells = row[3 : 3 + width], row[3 + width :] if is_present else None
                if cells is not None and (is_new or None in key):
                    inserted[_id_of(layout, key)] = cells
                else:
                    existing.append(_Existing(key, cells, is_reused))
            self._add_size(len(rows), inserted)
            changes.inserted.update(inserted)
        return changes, existing

    def compare(self, changes: RowChanges, existing: list[_Existing], former: TableLayout, layout: TableLayout) -> None:
        """Add the differences from the rows that the database has now, whose layout is ``former``."""
        select = f"SELECT {_selected(former.names)} FROM main.{quoted(former.name)} AS t WHERE {former.key_match}"
        added = tuple(column.default for column in layout.columns[len(former.columns) :])
        replacing = {}
        for key, cells, is_reused in existing:
            before = self._run(select, key).fetchone()
            if before is None and cells is not None:
                changes.inserted[layout.id_of(key)] = cells
            elif before is not None and cells is None:
                changes.deleted.append(layout.id_of(key))
            elif before is not None and is_reused:  # even an equal row, since it must outlast a concurrent delete
                changes.deleted.append(layout.id_of(key))
                replacing[layout.id_of(key)] = cells
            elif before is not None:
                triples = zip(changes.columns, before + added, cells, strict=True)
                if differing := {name: new for name, old, new in triples if not is_same(old, new)}:
                    changes.updated[layout.id_of(key)] = differing
        changes.inserted.update(replacing)
        self._add_size(0, (changes.updated, replacing))
        self._add_generations(changes)

    def _add_generations(self, changes: RowChanges) -> None:
        select = f"SELECT +generation FROM {GENERATIONS} WHERE tbl = ?"
        if not self._run(f"{select} LIMIT 1", (changes.table,)).fetchall():
            return
        for id in (*changes.updated, *changes.deleted):
            for (generation,) in self._run(f"{select} AND id = ?", (changes.table, id)).fetchall():
                changes.generations[id] = generation

    def _add_size(self, count: int, values: object) -> None:
        self._count += count
        self._size += len(_encode(values))
        if self._size > LARGE_CHANGE_BYTES_MAX:
            raise translated(ChangeTooLarge(self._size, LARGE_CHANGE_BYTES_MAX), is_commit=True)
        if self._count > WRITES_MAX:
            text = f"a transaction may change at most {WRITES_MAX:,} rows: commit in parts. Nothing was written"
            raise with_code(sqlite3.DataError(text), "SQLITE_TOOBIG")


def _selected(names: list[str]) -> str:
    """With a sign and another name, a column escapes the program's converters."""
    return ", ".join(f"+t.{quoted(name)} AS c{at}" for at, name in enumerate(names))


def _batches(cursor: sqlite3.Cursor) -> Iterator[list[Any]]:
    return iter(lambda: cursor.fetchmany(FETCHED_TOGETHER), [])


def _id_of(layout: TableLayout, key: Key) -> str:
    """For historical reasons, SQLite allows NULL in most primary keys. A record needs an id."""
    if None in key:
        text = f"NOT NULL constraint failed: {layout.name}.{layout.key[key.index(None)]}"
        raise with_code(sqlite3.IntegrityError(text), "SQLITE_CONSTRAINT_NOTNULL")
    return layout.id_of(key)
