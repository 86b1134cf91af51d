"""Tracks which records and defaults have changed, so that only those are indexed or repaired again."""

from collections.abc import Sequence
from typing import Any, Protocol

from gossamer.crdt.core.causal import Op
from gossamer.crdt.core.marks import DEFAULT_MARKS, subject_of
from gossamer.crdt.core.path import as_keys
from gossamer.crdt.engine.creations import Creations
from gossamer.crdt.engine.parts import Parts
from gossamer.crdt.types.map import MapStore


class DerivedIndex(Protocol):
    def invalidate(self, id: str | None) -> None:
        """The record ``id`` may have changed. None stands for all."""

    def invalidate_all(self, ids: Sequence[str]) -> None:
        """These records may have changed."""


class Stale:
    """The state that is derived from a document, and that its changes make out of date."""

    __slots__ = ("accepted_times", "defaults", "indexes", "item_defaults", "warned_tables")

    def __init__(self) -> None:
        self.indexes: dict[str, DerivedIndex] = {}  # by the key of their table
        self.accepted_times: dict[tuple[str, str], Any] = {}  # by table and field; see ``tables.zones``
        # The groups of marks to reconcile, by their first two keys. True if a local change is among the causes.
        self.defaults: dict[tuple[str, str], bool] = {}
        self.item_defaults: dict[str, set[Any]] = {}  # by table; see ``tables.item_marks``
        self.warned_tables: set[str] = set()  # the keys of those that have logged a replaced list item

    def __reduce__(self) -> tuple[Any, ...]:
        """A copy of a document builds its own indexes, since their databases cannot be copied."""
        return Stale, (), (None, {"defaults": self.defaults, "item_defaults": self.item_defaults})

    def follow(self, former: Stale, doc: Any, former_doc: Any) -> None:
        """Take over the indexes of ``former_doc``, which ``doc``, the owner of this object, has replaced."""
        self.indexes = former.indexes
        self.item_defaults = former.item_defaults
        self.warned_tables = former.warned_tables
        for index in self.all_indexes():
            index.follow(doc, former_doc)

    def all_indexes(self) -> list[Any]:
        return [*self.indexes.values()]

    def note(self, ops: Sequence[Op], root: MapStore) -> None:
        """Invalidate what these committed or applied operations have touched."""
        if type(ops) is Parts:
            for part in ops.parts:
                self.note(part, root)
            return
        marks = root.child(DEFAULT_MARKS, MapStore)
        if type(ops) is Creations and (marks is None or ops.packed.table not in marks.children):
            self.invalidate_records(ops.packed.table, ops.packed.ids)
            return
        previous: Any = None
        ids: dict[str, list[str]] = {}  # by the key of an index, which takes many at once more quickly
        for op in ops:
            if op.path[:2] == previous or not op.shows:  # the fields of a record follow each other
                continue
            subject = subject_of(as_keys(op.path))
            if subject == previous:  # and so does its mark
                continue
            previous = subject
            if len(subject) < 2 or type(subject[1]) is not str:
                self.invalidate(subject)
            elif subject[0] in self.indexes:
                ids.setdefault(subject[0], []).append(subject[1])
            if marks is not None and subject:
                self._note_defaults(marks, *subject)
        for key, table_ids in ids.items():
            self.invalidate_records(key, table_ids)

    def note_all(self, root: MapStore) -> None:
        """Invalidate everything, as after a join."""
        for key in self.indexes:
            self.invalidate((key,))
        marks = root.child(DEFAULT_MARKS, MapStore)
        if marks is not None:
            for key in marks.children:
                self._note_defaults(marks, key)

    def invalidate(self, subject: Sequence[Any]) -> None:
        """Invalidate a table, or one record of it."""
        index = self.indexes.get(subject[0]) if subject else None
        if index is not None:
            index.invalidate(subject[1] if len(subject) > 1 and type(subject[1]) is str else None)

    def invalidate_records(self, key: str, ids: Sequence[str]) -> None:
        index = self.indexes.get(key)
        if index is not None:
            index.invalidate_all(ids)

    def _note_defaults(self, marks: MapStore, key: str, second: Any = None) -> None:
        """Note the groups of marks that a write below ``key`` and ``second`` may affect (``defaults.marks``).

        The group "" is that of a default at ``key`` itself. Without a second key, all groups are affected.
        """
        groups = marks.child(key, MapStore)
        if groups is None:
            return
        affected = ("", second) if type(second) is str else groups.children
        for group in affected:
            if group in groups.children:
                self.defaults.setdefault((key, group), False)
