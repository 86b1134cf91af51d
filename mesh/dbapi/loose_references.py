"""Enforces the foreign keys that refer to a loose constraint (``derived_schema``), with temporary triggers.

SQLite cannot do that, since it needs a complete unique index. A child is valid while any row of the parent has its
values. So of two duplicates, only the last one to go causes an action.

A trigger checks each row, and SQLite a whole statement. So the errors name the duplicates, as their likely remedy.
"""

import sqlite3
from contextlib import closing
from itertools import groupby
from typing import NamedTuple

from gossamer.crdt.declared.declaration import scratch_database
from gossamer.crdt.declared.derived_schema import DECLARED_SQL
from gossamer.crdt.declared.syntax import folded, literal
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.errors import with_code

_ARE_ON = "(SELECT foreign_keys FROM pragma_foreign_keys)"


class _Reference(NamedTuple):
    """A foreign key. ``columns`` has each one of the child, with its counterpart in the parent."""

    child: str
    parent: str
    columns: tuple[tuple[str, str], ...]
    on_update: str
    on_delete: str

    @property
    def failure(self) -> str:
        return (
            f"FOREIGN KEY constraint failed: {self.child!r} refers to {self.parent!r}, where a merge has left "
            "duplicates. If this statement should be valid, first repair those that client.duplicates() lists"
        )

    def match(self, parent_row: str, child_row: str) -> str:
        """The parent stands on the left, so that its collation counts."""
        return " AND ".join(f"{parent_row}.{quoted(to)} = {child_row}.{quoted(own)}" for own, to in self.columns)

    def has_values(self, child_row: str) -> str:
        return " AND ".join(f"{child_row}.{quoted(own)} NOTNULL" for own, _ in self.columns)

    def triggers(self) -> list[str]:
        """Return the text of each one after its name."""
        child = f"main.{quoted(self.child)}"
        parent = f"main.{quoted(self.parent)}"
        own_columns = ", ".join(quoted(own) for own, _ in self.columns)
        parent_columns = ", ".join(quoted(to) for _, to in self.columns)
        no_parent = f"NOT EXISTS (SELECT 1 FROM {parent} AS p WHERE"
        is_orphan = f"{self.has_values('NEW')} AND {no_parent} {self.match('p', 'NEW')})"
        is_same = " AND ".join(f"p.{quoted(to)} = OLD.{quoted(to)}" for _, to in self.columns)
        was_last = f"{no_parent} {is_same})"
        refuse = f"SELECT RAISE(ABORT, {literal(self.failure)})"
        children = self.match("OLD", quoted(self.child))

        def action(name: str, *, is_delete: bool) -> str:
            if name == "CASCADE" and is_delete:
                return f"DELETE FROM {quoted(self.child)} WHERE {children}"
            if name in ("CASCADE", "SET NULL"):
                values = [f"NEW.{quoted(to)}" if name == "CASCADE" else "NULL" for _, to in self.columns]
                return f"UPDATE {quoted(self.child)} SET ({own_columns}) = ({', '.join(values)}) WHERE {children}"
            return f"{refuse} FROM {child} WHERE {children}"

        triggers = [
            (f"INSERT ON {child}", is_orphan, refuse),
            (f"UPDATE OF {own_columns} ON {child}", is_orphan, refuse),
            (f"DELETE ON {parent}", was_last, action(self.on_delete, is_delete=True)),
            (f"UPDATE OF {parent_columns} ON {parent}", was_last, action(self.on_update, is_delete=False)),
        ]
        return [f"AFTER {event} WHEN {when} AND {_ARE_ON} BEGIN {body}; END" for event, when, body in triggers]


class LooseReferences:
    """Its triggers last as long as those of a ``Capture``. Create it outside of a transaction."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._triggers: dict[_Reference, list[str]] = {}
        connection.execute("BEGIN")
        try:
            for number, reference in enumerate(_left_out(connection)):
                names = self._triggers[reference] = []
                for at, trigger in enumerate(reference.triggers()):
                    names.append(f"{OWN_PREFIX}reference {number}:{at}")
                    connection.execute(f"CREATE TEMP TRIGGER {quoted(names[-1])} {trigger}")
            connection.commit()  # only temporary triggers have changed
        finally:
            connection.rollback()

    def check_drop(self, table: str) -> None:
        """Raise ``IntegrityError`` if rows of other tables refer to ``table``. ``DROP TABLE`` fires no trigger."""
        run = self._connection.execute
        for reference, names in self._triggers.items():
            if folded(reference.parent) == folded(table) != folded(reference.child):
                has_tables = run("SELECT 1 FROM sqlite_temp_master WHERE name = ?", names[:1]).fetchall()
                children = f"SELECT 1 FROM main.{quoted(reference.child)} AS c WHERE {reference.has_values('c')}"
                if has_tables and run(f"{children} AND {_ARE_ON} LIMIT 1").fetchall():
                    raise with_code(sqlite3.IntegrityError(reference.failure), "SQLITE_CONSTRAINT_FOREIGNKEY")

    def on_dropped(self, table: str) -> None:
        for reference, names in self._triggers.items():
            if folded(table) in (folded(reference.parent), folded(reference.child)):
                for name in names:
                    self._connection.execute(f"DROP TRIGGER IF EXISTS temp.{quoted(name)}")


def _left_out(connection: Connection) -> list[_Reference]:
    """Return the foreign keys that the program has declared, and the file lacks."""
    select = f"SELECT +name, +declared FROM main.sqlite_master JOIN {DECLARED_SQL} ON derived = sql"
    references = []
    for table, declared in connection.execute(f"{select} WHERE type = 'table'").fetchall():
        present = _references_of(connection, table)
        with closing(scratch_database([declared])) as scratch:
            references += [reference for reference in _references_of(scratch, table) if reference not in present]
    return [*dict.fromkeys(references)]


def _references_of(connection: sqlite3.Connection, table: str) -> list[_Reference]:
    listed = connection.execute(f"PRAGMA main.foreign_key_list({quoted(table)})").fetchall()
    references = []
    for _, group in groupby(listed, lambda row: row[0]):
        rows = [*group]
        _, _, parent, _, _, on_update, on_delete, _ = rows[0]
        references.append(_Reference(table, parent, tuple((row[3], row[4]) for row in rows), on_update, on_delete))
    return references
