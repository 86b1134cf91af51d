"""Tells which transactions of a connection are migrations.

Each machine may run a migration, and a new one does so long after the others. So what a migration writes has to lose
to the work of users (``crdt.tables.declared_merges``).
"""

from __future__ import annotations

from gossamer.crdt.declared.changeset import Changeset

ALEMBIC_VERSIONS = "alembic_version"  # Alembic writes this table in the transaction of each revision


class Migrations:
    """While it ``is_importing``, no transaction is one: those rows are the work of users."""

    def __init__(self) -> None:
        self.is_importing = False
        self._filled: dict[tuple[str, str], set[str]] = {}  # by table and new column, the ids that its backfill has had

    def on_added(self, table: str, columns: set[str]) -> None:
        self._filled |= {(table, column): set() for column in columns}

    def classify(self, changeset: Changeset) -> bool:
        """Return whether the rows of this commit belong to a migration.

        In ``sqlite3``, ADD COLUMN commits by itself. So the next commits count too, while each goes on filling such a
        column. Whatever else they write goes with that, such as the app's own record of its version.
        """
        if not changeset.rows:
            return False
        has_ddl = any(not change.action.startswith("drop") for change in changeset.schema)
        is_whole = has_ddl or any(rows.table == ALEMBIC_VERSIONS for rows in changeset.rows)
        is_backfill = not is_whole and self._note_backfill(changeset)
        if not is_backfill:
            self._filled = {}
        return (is_whole or is_backfill) and not self.is_importing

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
