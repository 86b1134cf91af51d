"""Tells which transactions of a connection are migrations, and refuses those that cannot be right.

Each machine may run a migration, and a new one does so long after the others. So what a migration writes has to lose
to the work of users (``crdt.tables.declared_merges``).

A program declares one by setting ``user_version``, and Alembic by writing its table. Many programs keep no version, and
only create what is missing. There, the rows that go with a new table, index or column count too.
"""

import sqlite3
from typing import Literal

from gossamer.crdt.declared.changeset import ALEMBIC_VERSIONS, Changeset
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.mesh.dbapi.errors import with_code
from gossamer.mesh.dbapi.pragmas import user_version
from gossamer.mesh.dbapi.schema_changes import find


class Migrations:
    """While it ``is_importing``, no transaction is one: those rows are the work of users."""

    def __init__(self) -> None:
        self.is_importing = False
        self.script: Literal["sets version", "other"] | None = None  # that is running
        self._known_version: int | None = None  # the last one that the program has read or set
        self._has_undeclared_writes = False  # in a commit since then
        self._filled: dict[tuple[str, str], set[str]] = {}  # by table and new column, the ids that its backfill has had

    def on_added(self, table: str, columns: set[str]) -> None:
        self._filled |= {(table, column): set() for column in columns}

    def on_version_read(self, version: int | None) -> None:
        self._known_version = version
        self._has_undeclared_writes = False

    def classify(self, changeset: Changeset, before: Connection) -> bool:
        """Return whether this commit belongs to a migration. ``before`` has the database without it.

        In ``sqlite3``, ADD COLUMN commits by itself. So the next commits count too, while each goes on filling such a
        column. Whatever else they write goes with that, such as the app's own record of its version.
        """
        if self._is_declared(changeset):
            self._refuse_repetition(changeset, user_version(before))
            return not self.is_importing
        is_whole = any(not change.action.startswith("drop") for change in changeset.schema) and (
            self.script is not None or not (user_version(before) or find(before, "table", ALEMBIC_VERSIONS))
        )
        is_backfill = not is_whole and self._note_backfill(changeset)
        if changeset.rows and not is_backfill:
            self._filled = {}
        return (is_whole or is_backfill) and not self.is_importing

    def on_committed(self, changeset: Changeset, *, has_writes: bool) -> None:
        """Raise ``NotSupportedError`` if it has only changed the version, for a migration that was committed before.

        ``has_writes`` counts statements that have found no row, so the author sees the error on an empty database too.
        The version stays, or the program's next start would convert its rows again.
        """
        if not self._is_declared(changeset):
            may_be_backfill = bool(self._filled)
            self._has_undeclared_writes |= has_writes and not (changeset.is_migration or may_be_backfill)
            return
        is_afterwards = not has_writes and all(change.action == "set version" for change in changeset.schema)
        is_too_late = is_afterwards and self._has_undeclared_writes and changeset.version != self._known_version
        self._has_undeclared_writes = False
        self._filled = {}
        if changeset.version is not None:
            self._known_version = changeset.version
        if is_too_late:
            raise sqlite3.NotSupportedError(
                "user_version is set, but the writes before it were already committed as ordinary ones. If another "
                "machine repeats them, they replace the edits of users. So put PRAGMA user_version into the "
                "transaction or the script of its migration"
            )

    def _is_declared(self, changeset: Changeset) -> bool:
        return self.script == "sets version" or changeset.has_version

    def _refuse_repetition(self, changeset: Changeset, version: int) -> None:
        """Most programs read the version before they begin, so two that start together would both convert the rows."""
        if self._known_version not in (None, version) and (changeset.rows or changeset.version not in (None, version)):
            text = (
                f"another connection has changed user_version from {self._known_version} to {version} meanwhile, so "
                "this migration may have run already. Read the version after BEGIN. Nothing was written"
            )
            raise with_code(sqlite3.OperationalError(text), "SQLITE_BUSY_SNAPSHOT")
        self._known_version = version

    def _note_backfill(self, changeset: Changeset) -> bool:
        """Return whether it writes cells of the new columns, and only ones that it has not written before."""
        is_backfill = False
        for rows in changeset.rows:
            for (table, column), filled in self._filled.items():
                ids = {id for id, cells in rows.updated.items() if column in cells} if table == rows.table else set()
                if not ids.isdisjoint(filled):
                    return False
                filled |= ids
                is_backfill |= bool(ids)
        return is_backfill
