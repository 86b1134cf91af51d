"""What a SQL transaction has changed, as a connection sends it to its node. ``commit`` writes it."""

from typing import Any, Literal

import msgspec

ALEMBIC_VERSIONS = "alembic_version"  # Alembic writes this table in the transaction of each revision


class SchemaChange(msgspec.Struct, frozen=True, array_like=True):
    """``text`` is the statement, the name of the index that is dropped, or the ``user_version``, which has no table."""

    action: Literal["create table", "extend", "drop table", "drop index", "set version"]
    table: str
    text: str = ""


class RowChanges(msgspec.Struct, array_like=True):
    """The rows of one table, by id. An inserted one has all ``columns``, and an updated one those that differ.

    An id that is both deleted and inserted gets a new row, unless a migration puts it back unchanged. ``generations``
    has those of the updated and deleted rows as the transaction has seen them, except for the first generation.
    """

    table: str
    columns: tuple[str, ...]
    inserted: dict[str, tuple[Any, ...]] = {}
    updated: dict[str, dict[str, Any]] = {}
    deleted: list[str] = []
    generations: dict[str, int] = {}

    def __len__(self) -> int:
        return len(self.inserted) + len(self.updated) + len(self.deleted)


class Changeset(msgspec.Struct, frozen=True, array_like=True):
    """``schema`` is in the order of the statements. ``rows`` apply after all of it.

    ``sources`` has the tables whose rows its statements have read to change or copy them, even if they found none.
    """

    schema: list[SchemaChange]
    rows: list[RowChanges]
    is_migration: bool = False  # then it loses to all concurrent writes
    sources: tuple[str, ...] = ()

    @property
    def version(self) -> int | None:
        """The ``user_version`` that it sets."""
        return next((int(change.text) for change in reversed(self.schema) if change.action == "set version"), None)

    @property
    def has_version(self) -> bool:
        """Whether it sets ``user_version``, or the revision of Alembic."""
        return self.version is not None or any(rows.table == ALEMBIC_VERSIONS for rows in self.rows)

    @property
    def only_deletes(self) -> bool:
        only_drops = all(change.action.startswith("drop") for change in self.schema)
        return only_drops and not any(rows.inserted or rows.updated for rows in self.rows)
