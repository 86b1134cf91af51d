"""Finds the work of users in a row that a migration is about to overwrite.

What the migration writes may be computed from that work, as by ``SET email = lower(email)``. Without marks that say so
(``generations``), it could lose to the same migration of a machine that has an older value.
"""

from __future__ import annotations

from collections.abc import Iterable

from gossamer.crdt.tables.declared_merges import RowMerge
from gossamer.crdt.tables.generations import GenerationMarks
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore


class MigratedRow:
    """A row as it is before the migration writes it."""

    def __init__(self, stored: StoredRecord) -> None:
        self._stored = stored
        self._merge = stored.merge or RowMerge(stored.creations, GenerationMarks(None), is_declaration=False)

    @property
    def is_from_user(self) -> bool:
        return self._merge.is_from_user

    def user_updates(self, columns: Iterable[str]) -> dict[str, int]:
        """Return the timestamp of the update by a user that each of these cells has, or was computed from."""
        row = self._stored.store
        cells = {column: row.child(column, RegisterStore) for column in columns} if type(row) is MapStore else {}
        stamps = {column: self._merge.user_stamp(column, cell.writes) for column, cell in cells.items() if cell}
        return {column: stamp for column, stamp in stamps.items() if stamp}
