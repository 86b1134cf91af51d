"""Builds the SQL that the SQLite and PostgreSQL drivers share. User input is always a bound parameter."""

from dataclasses import dataclass
from typing import Any

from gossamer.mesh.integrations.archive.columns import TABLES, as_json, as_text
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, Kind

LAST_CHARACTER = "\U0010ffff"


@dataclass(frozen=True, slots=True, kw_only=True)
class Statements:
    """Builds the statements for one SQL dialect.

    ``mark`` precedes the number of a parameter. ``text``, ``json`` and ``blob`` are types of columns; text must sort by
    its bytes. ``time`` is the type of the column ``at``, with its expression.
    """

    prefix: str
    mark: str
    text: str
    json: str
    blob: str
    time: str
    create_view: str

    def table(self, kind: Kind) -> str:
        return f"{self.prefix}_{TABLES[kind].suffix}"

    def create(self, kind: Kind) -> list[str]:
        """The table of ``kind`` and its indexes."""
        table, (_, id, name), text = self.table(kind), TABLES[kind], f"{self.text} NOT NULL"
        statements = [
            f"CREATE TABLE IF NOT EXISTS {table} ({id} {text}, {name} {text}, state {text}, at {self.time}, "
            f"value {self.json}, at_ms BIGINT NOT NULL, row_id {text} PRIMARY KEY, version BIGINT NOT NULL, "
            f"packed {self.blob} NOT NULL)",
            f"CREATE INDEX IF NOT EXISTS {table}_by_time ON {table} (at_ms, row_id)",
            f"CREATE INDEX IF NOT EXISTS {table}_by_id ON {table} ({id})",
        ]
        if kind == "task":
            statements.append(f"CREATE INDEX IF NOT EXISTS {table}_by_state ON {table} (state, at_ms, row_id)")
        if kind == "key":
            present = f"SELECT space, key, value, at FROM {table} WHERE state = 'present'"
            statements.append(f"{self.create_view} {self.prefix}_mirror AS {present}")
        return statements

    def upsert(self, kind: Kind) -> str:
        """Return the upsert statement, which takes ``parameters(row)``."""
        table, (_, id, name) = self.table(kind), TABLES[kind]
        columns = ("row_id", id, name, "state", "value", "at_ms", "version", "packed")
        marks = ", ".join(f"{self.mark}{number}" for number in range(1, len(columns) + 1))
        changes = ", ".join(f"{each} = excluded.{each}" for each in columns[1:])
        return (
            f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({marks}) "
            f"ON CONFLICT (row_id) DO UPDATE SET {changes} WHERE {table}.version < excluded.version"
        )

    def select(self, query: ArchiveQuery) -> tuple[str, list[Any]]:
        """The statement that reads the packed rows, and its parameters."""
        (_, id, name), values = TABLES[query.kind], list[Any]()

        def given(value: Any) -> str:
            values.append(as_text(value) if isinstance(value, str) else value)
            return f"{self.mark}{len(values)}"

        where = [f"at_ms >= {given(query.since_ms)}"]
        if query.id:
            where.append(f"{id} >= {given(query.id)} AND {id} < {given(query.id + 4 * LAST_CHARACTER)}")
        if query.name is not None:
            where.append(f"{name} = {given(query.name)}")
        if query.states:
            where.append(f"state IN ({', '.join(map(given, query.states))})")
        if query.before is not None:
            where.append(f"(at_ms, row_id) < ({', '.join(map(given, query.before))})")
        order = f"ORDER BY at_ms DESC, row_id DESC LIMIT {given(query.limit)}"
        return f"SELECT packed FROM {self.table(query.kind)} WHERE {' AND '.join(where)} {order}", values

    def delete(self, kind: Kind, count: int) -> str:
        """Removes up to ``count`` rows before the time that is its parameter."""
        table = self.table(kind)
        old = f"SELECT row_id FROM {table} WHERE at_ms < {self.mark}1 LIMIT {count}"
        return f"DELETE FROM {table} WHERE row_id IN ({old})"


def parameters(row: ArchiveRow) -> tuple[Any, ...]:
    """Return the parameters of ``Statements.upsert``. Raises ``RowRefused``."""
    packed, texts = row.pack(), map(as_text, (row.id, row.name, row.state))
    return row.row_id, *texts, as_json(row.value), row.at_ms, row.version, packed
