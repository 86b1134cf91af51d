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
        self._added: set[tuple[str, str]] = set()  # the tables and names of new columns, until they are filled

    def on_added(self, table: str, columns: set[str]) -> None:
        self._added |= {(table, column) for column in columns}

    def classify(self, changeset: Changeset) -> bool:
        """Return whether the rows of this commit belong to a migration.

        In ``sqlite3``, ADD COLUMN commits by itself. So the next commits count too, while each only fills such columns.
        """
        if not changeset.rows:
            return False
        added, self._added = self._added, set()
        if self.is_importing:
            return False
        if any(not change.action.startswith("drop") for change in changeset.schema):
            return True
        if any(rows.table == ALEMBIC_VERSIONS for rows in changeset.rows):
            return True
        if not added or any(rows.inserted or rows.deleted for rows in changeset.rows):
            return False
        updated = {(rows.table, name) for rows in changeset.rows for cells in rows.updated.values() for name in cells}
        if updated <= added:
            self._added = added - updated
        return updated <= added
