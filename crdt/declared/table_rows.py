"""Writes the records of one declared table as the rows of a derived database."""

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.value import Value
from gossamer.crdt.declared.declaration import scratch_database
from gossamer.crdt.declared.derived_schema import LEFT_OUT, TWINS, TableSchema, Unique
from gossamer.crdt.declared.layout import Key
from gossamer.crdt.mirror.mirror_database import Connection, placeholders, quoted
from gossamer.crdt.tables import host
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.reading import ABSENT

Row = Sequence[Cell]

# The errors that one row can cause: by a constraint, an expression, or a value that Python cannot pass to SQLite.
_ROW_CODES = (sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_ERROR, sqlite3.SQLITE_TOOBIG)
_ROW_ERRORS = (sqlite3.Error, OverflowError, ValueError)


class _Conflict(NamedTuple):
    """The row ``leader`` has the ``values`` that another row wants."""

    unique: Unique
    mark: str
    leader: str
    values: Row


class TableRows:
    """The methods raise ``sqlite3.Error`` only if the database has failed.

    Each record is a row, is ``deferred``, or is listed as left out. Of the rows that share a unique value, one is the
    *leader*, and the others are its twins. A row with a conflict is deferred, since the other one may be stale.
    """

    def __init__(self, connection: Connection, schema: TableSchema) -> None:
        layout = schema.declaration.layout
        self.deferred: dict[str, None] = {}
        self._connection = connection
        self._schema = schema
        self._layout = layout
        self._key = layout.name
        self._table = f"main.{quoted(layout.name)}"
        self._probe: Connection | None = None  # has the table without its unique constraints
        # A row has its key first.
        others = [name for name in layout.names if name not in layout.key]
        self._cell_names = others
        self._cells_of = itemgetter(*others) if len(others) > 1 else lambda plain: tuple(plain[it] for it in others)
        names = ", ".join(map(quoted, (*layout.key, *others)))
        self._insert = f"INSERT INTO {self._table} ({names}) VALUES ({placeholders(len(layout.key) + len(others))})"
        # In place, so that an update does not reorder the result of a statement without ORDER BY.
        untyped_key = [it.name for it in layout.columns if it.name in layout.key and it.affinity == "BLOB"]  # 1 or 1.0
        assignments = ", ".join(f"{quoted(it)} = excluded.{quoted(it)}" for it in [*others, *untyped_key] or layout.key)
        self._upsert = f"{self._insert} ON CONFLICT ({', '.join(map(quoted, layout.key))}) DO UPDATE SET {assignments}"
        self._delete = f"DELETE FROM {self._table} WHERE {layout.key_match}"
        self._select_keys = f"SELECT {', '.join(map(quoted, layout.key))} FROM {self._table}"
        self._has_exceptions = any(self._listed(table) for table in (TWINS, LEFT_OUT))

    def _listed(self, table: str) -> bool:
        return bool(self._connection.execute(f"SELECT 1 FROM {table} WHERE tbl = ? LIMIT 1", (self._key,)).fetchall())

    def keys(self) -> sqlite3.Cursor:
        return self._connection.execute(self._select_keys)

    def left_out(self) -> list[str]:
        return [id for (id,) in self._connection.execute(f"SELECT id FROM {LEFT_OUT} WHERE tbl = ?", (self._key,))]

    def has_twins(self, rule: str) -> bool:
        # Each mark begins with its rule and a comma.
        select = f"SELECT 1 FROM {TWINS} WHERE mark > ?1 AND mark < ?1 || '-' LIMIT 1"
        return bool(self._connection.execute(select, (rule,)).fetchall())

    def write(self, ids: Sequence[str], plains: Sequence[Value]) -> None:
        """Make the rows equal to these records, which may be ``ABSENT``, or else defer them."""
        if self._has_exceptions:
            self._release(ids)
        deleted = []
        rows = {}
        for id, plain in zip(ids, plains, strict=True):
            row = None if plain is ABSENT else self._row(id, plain)
            if row is not None:
                rows[id] = row
                continue
            if plain is not ABSENT:
                self.deferred[id] = None
            if (key := self._layout.key_of(id)) is not None:
                deleted.append(key)
        if deleted:
            self._connection.executemany(self._delete, deleted)
        if self._refusal(self._connection, self._upsert, *rows.values()) is None:
            return
        for id, row in rows.items():
            if self._refusal(self._connection, self._upsert, row) is not None:
                self._defer(id)

    def place(self, id: str, plain: Value, loose: Sequence[str]) -> list[str]:
        """Store a deferred record, once no other row is stale. Returns the rules that first have to become loose."""
        if plain is ABSENT:
            return []
        row = self._row(id, plain)
        if row is None:
            self._leave_out(id, "its id or its fields do not fit the table's key")
            return []
        refusal = self._refusal(self._connection, self._upsert, row)
        if refusal is None:
            return []
        conflicts = self._conflicts(row)
        if strict := [conflict.unique.rule for conflict in conflicts if conflict.unique.rule not in loose]:
            return strict
        for unique, mark, leader, values in conflicts:
            shown = " with ".join(f"{name} {value!r:.80}" for name, value in zip(unique.fields, values, strict=True))
            twin = (mark, self._key, id, leader, unique.rule, msgspec.json.encode(unique.fields), shown)
            self._connection.execute(f"INSERT OR REPLACE INTO {TWINS} VALUES ({placeholders(len(twin))})", twin)
        self._has_exceptions = True
        if not conflicts or self._refusal(self._connection, self._upsert, row) is not None:
            self._forget_twin(id)
            self._leave_out(id, refusal)
        return []

    def _row(self, id: str, plain: Value) -> Row | None:
        """Returns None if the record has no key of this table."""
        key = self._layout.key_of(id)
        if key is None or type(plain) is not dict:
            return None
        stored_key: Key = tuple(map(plain.get, self._layout.key, key))  # it may have 1.0 for 1
        if stored_key != key:
            return None
        try:
            return stored_key + self._cells_of(plain)
        except KeyError:
            return stored_key + self._cells_of(self._completed(plain))

    def _completed(self, plain: dict[str, Value]) -> dict[str, Value]:
        """Add the columns that the writer's declaration has lacked, or has spelled otherwise."""
        defaults = {column.name: column.default for column in self._layout.columns}
        respelled = {name: plain[other] for other, name in self._schema.declaration.spellings if other in plain}
        return defaults | respelled | plain

    def _refusal(self, connection: Connection, statement: str, *rows: Row) -> str | None:
        """Run ``statement`` for each row, until SQLite refuses one. Returns the reason."""
        try:
            connection.executemany(statement, rows)
        except _ROW_ERRORS as refused:
            if getattr(refused, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF not in _ROW_CODES:
                raise
            return str(refused)
        return None

    def _defer(self, id: str) -> None:
        key = self._layout.key_of(id)
        if key is not None:
            self._connection.execute(self._delete, key)
        self.deferred[id] = None

    def _leave_out(self, id: str, reason: str) -> None:
        if not self._listed(LEFT_OUT):
            host.warn(
                f"SQL connections cannot read the record {id!r:.80} of the table {self._key!r:.80}, since SQLite "
                f"refuses it ({reason!r:.200}). `gossamer doctor` counts such records, and `gossamer sql` reads them"
            )
        self._connection.execute(f"INSERT OR REPLACE INTO {LEFT_OUT} VALUES (?, ?, ?)", (self._key, id, reason))
        self._has_exceptions = True

    # -- twins ---------------------------------------------------------------------------------------------------------

    def _release(self, ids: Sequence[str]) -> None:
        """Prepare a write of these records: they become ordinary rows, and their twins look for a new leader."""
        run = self._connection.execute
        self._connection.executemany(
            f"DELETE FROM {LEFT_OUT} WHERE tbl = ? AND id = ?", [(self._key, id) for id in ids]
        )
        released = [*ids]
        for id in released:
            if run(f"SELECT 1 FROM {TWINS} WHERE tbl = ? AND id = ?", (self._key, id)).fetchall():
                self._defer(id)
                self._forget_twin(id)
            twins = run(f"SELECT id FROM {TWINS} WHERE tbl = ? AND leader = ?", (self._key, id)).fetchall()
            for (twin,) in twins:
                self._defer(twin)
                self._forget_twin(twin)
                released.append(twin)

    def _forget_twin(self, id: str) -> None:
        self._connection.execute(f"DELETE FROM {TWINS} WHERE tbl = ? AND id = ?", (self._key, id))

    def _conflicts(self, row: Row) -> list[_Conflict]:
        """The probe computes the terms of a row, which depend on affinities and generated columns."""
        if self._probe is None:
            table = self._schema.declaration.table
            uniques = [clause for clause in table.clauses if clause.kind == "unique"]
            self._probe = scratch_database(["PRAGMA ignore_check_constraints = ON", table.without(uniques).sql])
        probe = self._probe
        probe.execute(f"DELETE FROM {self._table}")
        if self._refusal(probe, self._insert, row) is not None:
            return []
        conflicts = []
        for unique in self._schema.uniques:
            select = f"SELECT {unique.mark}, {', '.join(unique.terms)} FROM {self._table} WHERE {unique.where or 1}"
            try:
                found: list[Any] = probe.execute(select).fetchall()
            except sqlite3.OperationalError:  # an expression fails for this row
                return []
            for mark, *values in found:
                if (leader := self._holder(unique, values)) is not None:
                    conflicts.append(_Conflict(unique, mark, leader, values))
        return conflicts

    def _holder(self, unique: Unique, values: Row) -> str | None:
        equal = " AND ".join(f"({term}) = ?" for term in unique.terms)
        select = f"{self._select_keys} WHERE {unique.loose_where} AND {equal} LIMIT 1"
        with closing(self._connection.execute(select, values)) as cursor:
            key = cursor.fetchone()
        return None if key is None else self._layout.id_of(key)
