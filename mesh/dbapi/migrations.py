"""Tells which transactions of a connection are migrations.

Each machine may run a migration, and a new one does so long after the others. So what a migration writes has to lose
to the work of users (``crdt.tables.declared_merges``).

A program declares one by setting ``user_version``, and Alembic by writing its table. Many programs keep no version, and
only create what is missing. So the rows that go with a new table, index or column count too.
"""

from __future__ import annotations

import sqlite3

from gossamer.crdt.declared.changeset import Changeset

ALEMBIC_VERSIONS = "alembic_version"  # Alembic writes this table in the transaction of each revision


class Migrations:
    """While it ``is_importing``, no transaction is one: those rows are the work of users."""

    def __init__(self) -> None:
        self.is_importing = False
        self.is_in_declared_script = False  # one that sets the version, maybe only after its COMMIT
        self._has_undeclared_writes = False  # in a commit since the program has read or set the version
        self._filled: dict[tuple[str, str], set[str]] = {}  # by table and new column, the ids that its backfill has had

    def on_added(self, table: str, columns: set[str]) -> None:
        self._filled |= {(table, column): set() for column in columns}

    def on_version_read(self) -> None:
        self._has_undeclared_writes = False

    def classify(self, changeset: Changeset) -> bool:
        """Return whether this commit belongs to a migration.

        In ``sqlite3``, ADD COLUMN commits by itself. So the next commits count too, while each goes on filling such a
        column. Whatever else they write goes with that, such as the app's own record of its version.
        """
        is_whole = (
            self.is_in_declared_script
            or any(not change.action.startswith("drop") for change in changeset.schema)
            or any(rows.table == ALEMBIC_VERSIONS for rows in changeset.rows)
        )
        is_backfill = not is_whole and self._note_backfill(changeset)
        if changeset.rows and not is_backfill:
            self._filled = {}
        return (is_whole or is_backfill) and not self.is_importing

    def on_committed(self, changeset: Changeset, *, has_writes: bool) -> None:
        """Raise ``NotSupportedError`` if it has only set the version of a migration that was committed before.

        ``has_writes`` counts statements that have found no row, so the author sees the error on an empty database too.
        The version stays, or the program's next start would convert its rows again.
        """
        is_declared = self.is_in_declared_script or changeset.version is not None
        if not is_declared:
            may_be_backfill = bool(self._filled)
            self._has_undeclared_writes |= has_writes and not (changeset.is_migration or may_be_backfill)
            return
        is_afterwards = not has_writes and all(change.action == "set version" for change in changeset.schema)
        is_too_late, self._has_undeclared_writes = is_afterwards and self._has_undeclared_writes, False
        if is_afterwards:
            self._filled = {}
        if is_too_late:
            raise sqlite3.NotSupportedError(
                "user_version is set, but the writes before it were already committed as ordinary ones. If another "
                "machine repeats them, they replace the edits of users. So put PRAGMA user_version into the "
                "transaction or the script of its migration"
            )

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
