"""Finds the past of a row that a migration is about to overwrite, for the marks by which it ranks (``generations``).

Without them, ``SET email = lower(email)`` could lose to the same migration of a machine that has an older value, or to
an earlier migration.
"""

from collections.abc import Iterable

from gossamer.crdt.tables.declared_merges import RowMerge
from gossamer.crdt.tables.generations import Followed, GenerationMarks
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.register import RegisterStore


class MigratedRow:
    """A row as it is before the migration writes it."""

    def __init__(self, stored: StoredRecord) -> None:
        self._stored = stored
        self._merge = stored.merge or RowMerge(stored.doc, stored.creations, GenerationMarks(None))

    @property
    def is_from_user(self) -> bool:
        return self._merge.is_from_user

    def past_of(self, columns: Iterable[str]) -> dict[str, Followed]:
        row = self._stored.store
        cells = {column: row.child(column, RegisterStore) for column in columns} if type(row) is MapStore else {}
        return {name: self._merge.past_of(name, cell.writes) for name, cell in cells.items() if cell is not None}
