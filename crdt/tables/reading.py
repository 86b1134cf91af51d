"""Reads a record as plain values. This needs no model, so all versions of an app read the same.

A deleted map leaves no trace, and an empty list looks like a missing one. So a table also writes *marks*, which are
registers in a hidden map:

- ``records/ID`` is None after a delete. Else it lists the *parts* that the record was created with: its maps, lists,
  sets, texts and counters, each as a path and a kind. A creation wins over a concurrent delete, since it is whole.
  Of two concurrent creations, the later one replaces what the earlier one put into a list, a text or a counter.
- ``parts/ID/…`` has a path and a kind for each part that an edit has added, and None as the kind if one has removed it.
  A removal wins. An entry of a dict that one edit has added and another has removed leaves no mark.
- ``parts/ID/items`` lists the parts of the items in the record's lists (``item_marks``).
- ``parts/ID/trash`` has the creations that a tombstone has replaced, if that delete has kept the fields (``trash``).
  They count again once the record is shown.
- ``changed/ID/FIELD`` records who last edited a field that is not a register (``authors``), or is ``FILLED``. A
  record whose creation ``expire`` has removed is absent if it has only fields from a concurrent ``fill``.
  After an assignment it notes the field's lists in which no item repeats (``repeats``).
- ``changed/ID/$`` is True after each edit of a record that has a creation. If ``expire`` has removed that, what is left
  are remnants. It is False in a record that was expanded from a plain value, or restored, without a creation.
- ``options/trash`` exists once the table was opened with a trash. Deletes then keep the fields by default.

``declared_merges`` has the exceptions for the rows of SQL, and ``generations`` their further marks.

An edit that is concurrent with a delete leaves remnants in the map, which the marks hide. A record without marks is a
default, or was written through a plain map.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from heapq import merge
from itertools import groupby
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec

from gossamer.crdt.core.clock import INDEX_BITS, INDEX_MASK, Dot
from gossamer.crdt.core.hlc import EXPANDED_STAMP, WEAK_STAMPS
from gossamer.crdt.core.marks import CHANGED, DEFAULT_MARKS, PARTS, RECORDS, TABLE_MARKS, key_for
from gossamer.crdt.core.path import Name
from gossamer.crdt.core.value import Value, pack, unpack
from gossamer.crdt.defaults.copies import copies_at, excess
from gossamer.crdt.defaults.marks import Keys, group_of, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import REVIVED, ListStore
from gossamer.crdt.tables.declared_merges import DeclarationMerge, RowMerge
from gossamer.crdt.tables.declared_names import CATALOG, has_generations
from gossamer.crdt.tables.generations import GenerationMarks
from gossamer.crdt.tables.item_marks import ItemMarks, lists_in
from gossamer.crdt.tables.repeats import repeats_in, shortest_assigned
from gossamer.crdt.types.counter import CounterStore
from gossamer.crdt.types.elements import names_in
from gossamer.crdt.types.map import MapStore
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.register import RegisterStore, Written, is_weak
from gossamer.crdt.types.text import TextStore

FILLED = "filled"
NEEDS_CREATION = "$"
TRASH = "trash"
REPEATED = -1  # the ``amount`` in the mark of a part that only repeats the trash mark; stored data has such marks
ABSENT: Any = object()  # stands for a missing record or field, since None is a valid value
SHAPES_CACHED = 256  # most records of a table are created with the same parts

Kind: TypeAlias = Literal["map", "list", "set", "text", "counter"]
type Parts = dict[Keys, str | None]  # the kind by path in the record, or None if removed; () is the record itself


class RecordPart(NamedTuple):
    path: tuple[str, ...]
    kind: Kind | None
    amount: int = 0  # the initial value of a counter, which is subtracted if a concurrent creation wins


class _TrashMark(msgspec.Struct):
    creations: list[tuple[str, int, int, bytes]]  # each with its actor, sequence number, timestamp and packed parts


_DELETED = pack(None)
_TRUE = pack(True)
_decode_trash_mark = msgspec.msgpack.Decoder(_TrashMark).decode
_decode_part = msgspec.msgpack.Decoder(RecordPart).decode
_decode_parts = msgspec.msgpack.Decoder(list[RecordPart]).decode


def maps_of(doc: DocumentWriter, key: str) -> list[MapStore | None]:
    """The maps that a table reads. Each has the ids of records as its keys."""
    marks = TABLE_MARKS + key
    return [doc.find(path, MapStore) for path in ((key,), (marks, RECORDS), (marks, PARTS))]


def ids_in(doc: DocumentWriter, key: str) -> Iterator[str]:
    """The ids under which there may be a record, in their order. The table may change between two of them.

    A tombstone alone is not a record, so it is skipped without being decoded. That of a default stays, for an export.
    What a deleted record has left of its lists and counters is skipped too.
    """
    table, records, parts = maps_of(doc, key)
    runs: list[Iterable[str]] = [found.keys_in_order(only_live=True) for found in (table, parts) if found is not None]
    if records is not None:
        defaults = doc.find((DEFAULT_MARKS, key), MapStore)
        runs.append(records.keys_in_order(skips_null=True))
        runs.append(sorted(records.present([] if defaults is None else list(defaults.children))))
    ids = merge(*runs)
    return (id for id, _ in groupby(ids))


class StoredRecord:
    """One record in the document: its plain ``value`` or ``ABSENT``, and the kinds of its ``parts`` by path."""

    __slots__ = (
        "_replaced",
        "created_with",
        "creations",
        "doc",
        "item_names",
        "lists_with_repeats",
        "merge",
        "parts",
        "path",
        "store",
        "value",
    )

    def __init__(self, doc: DocumentWriter, key: str, id: str, reads_trash: bool = False) -> None:
        """With ``reads_trash``, tombstones are ignored."""
        self.doc = doc
        self.path = (key, id)
        self.parts: Parts = {}
        self.value: Value = ABSENT
        self.item_names: dict[Keys, list[Name]] = {}  # the item ids of each list
        self.lists_with_repeats: set[Keys] = set()
        self.created_with: frozenset[Keys] | None = None  # the first parts, if a table has created the record
        self.creations: list[Written] = []  # the concurrent ones, the latest first
        self.merge: RowMerge | None = None  # for a row or a declaration of SQL with conflicts or further marks
        # By part, the concurrent creations that have lost: the dot of the last operation of each, and its ``amount``.
        self._replaced: dict[Keys, dict[Dot, int]] = {}
        table = doc.find((key,), MapStore)
        store = None if table is None else table.shown(id)
        self.store = store
        marks = doc._root.child(TABLE_MARKS + key, MapStore)
        is_deleted = marks is not None and not self._read_marks(marks, id, reads_trash)
        is_deleted = is_deleted or (self.created_with is None and self._has_lost_its_creation())
        if type(store) is MapStore:
            if not is_deleted and not self._has_only_filled_fields(store):
                self.value = self._with_empty_parts(self._fields(store, ()))
        elif store is not None:  # written as one value through a plain map
            if not (is_deleted and is_weak(store)):
                self.value = store.value(doc.actors)
        elif () in self.parts and not is_deleted:
            self.value = self._with_empty_parts({})

    def _read_marks(self, marks: MapStore, id: str, reads_trash: bool) -> bool:
        """Fill ``parts``. Returns False if the record was deleted."""
        records = marks.child(RECORDS, MapStore)
        mark = None if records is None else records.child(id, RegisterStore)
        section = marks.child(PARTS, MapStore)
        edits = None if section is None else section.child(id, MapStore)
        if mark is not None and mark.last is not None:
            writes = mark.ordered(self.doc.actors)[::-1] if mark.more else mark.writes
            if has_generations(self.doc, self.path[0]) and (mark.more or edits is not None or self._has_conflicts()):
                if self.path[0] == CATALOG:
                    self.merge = DeclarationMerge(self.doc, writes, GenerationMarks(edits), id)
                else:
                    self.merge = RowMerge(self.doc, writes, GenerationMarks(edits))
                self.creations = self.merge.creations
            else:
                self.creations = [(dot, stamp, raw) for dot, stamp, raw in writes if raw != _DELETED]
            if not self.creations and not reads_trash:
                return False
        trash_mark = None if edits is None else edits.child(TRASH, RegisterStore)
        if trash_mark is not None:
            self._add_trashed_creations(trash_mark)
        self._read_creations(was_trashed=trash_mark is not None)
        for mark in () if edits is None or self.merge is not None else edits.stores():  # a row of SQL has no parts
            if type(mark) is RegisterStore and mark.is_live() and mark is not trash_mark:
                with suppress(msgspec.DecodeError):
                    parts = [_decode_part(raw) for raw in mark.ranked(self.doc.actors)]
                    parts = [part for part in parts if part.amount != REPEATED]
                    if not parts:
                        continue
                    winner = parts[0]
                    is_removed = not all(part.kind for part in parts)
                    self.parts[winner.path] = None if is_removed else winner.kind
        return True

    def _has_conflicts(self) -> bool:
        cells = self.store.stores() if type(self.store) is MapStore else ()
        return any(type(cell) is RegisterStore and cell.more for cell in cells)

    def _add_trashed_creations(self, trash_mark: RegisterStore) -> None:
        actors = self.doc.actors
        creations = set(self.creations)
        for _, _, packed in trash_mark.writes:
            with suppress(msgspec.DecodeError):
                for actor, seq, stamp, raw in _decode_trash_mark(packed).creations:
                    if actor in actors.indices:
                        creations.add((seq << INDEX_BITS | actors.indices[actor], stamp, raw))
        # As in a register, an actor's latest write replaces its earlier ones.
        by_actor = {dot & INDEX_MASK: (dot, stamp, raw) for dot, stamp, raw in sorted(creations)}
        register = RegisterStore()
        register.writes = tuple(by_actor.values())
        self.creations = register.ordered(actors)[::-1]

    def _read_creations(self, was_trashed: bool) -> None:
        """Read the parts of the concurrent creations."""
        for dot, _, raw in self.creations:
            # The trash mark may have the creation of an earlier record with this id, whose parts were removed.
            may_be_removed = was_trashed and self.created_with is not None
            for path, kind, amount in created_parts(raw):
                if path in self.parts:
                    self._replaced.setdefault(path, {})[dot] = amount
                elif not may_be_removed or shown_at(self.doc, (*self.path, *path)) is not None:
                    self.parts[path] = kind
            self.created_with = frozenset(self.parts)

    def _has_lost_its_creation(self) -> bool:
        key, id = self.path
        mark = self.doc.find((TABLE_MARKS + key, CHANGED, id, NEEDS_CREATION), RegisterStore)
        return mark is not None and {raw for _, _, raw in mark.writes} == {_TRUE}

    def _has_only_filled_fields(self, store: MapStore) -> bool:
        key, id = self.path
        changed = self.doc.find((TABLE_MARKS + key, CHANGED, id), MapStore) if self.created_with is None else None
        if changed is None:
            return False
        marks = [changed.child(field, RegisterStore) for field in store.children if store.shown(field) is not None]
        return bool(marks) and all(mark is not None and mark.value(self.doc.actors) == FILLED for mark in marks)

    def _fields(self, store: MapStore, above: Keys) -> dict[str, Value]:
        fields = {}
        is_usual = self.merge is None
        for key, slot in sorted(store.children.items()):
            if is_usual and type(slot) is RegisterStore and slot.last and not slot.more:  # this has to be fast
                _, stamp, raw = slot.last
                if stamp not in WEAK_STAMPS:
                    fields[key] = unpack(raw)
                    continue
            path = (*above, key)
            shown = self.shown(store, path)
            if type(shown) is MapStore:
                fields[key] = self._fields(shown, path)
            elif type(shown) is RegisterStore and not is_usual:
                if (winner := self.winner(path[0], shown)) is not None:
                    _, _, raw = winner
                    fields[key] = unpack(raw)
            elif shown is not None:
                fields[key] = self.without_remnants(shown, path, shown.value(self.doc.actors))
                if type(shown) is ListStore and shown.objects is not None:
                    self.item_names[path] = self.without_remnants(shown, path, names_in(shown))
                    if self.path[0] in self.doc.stale.item_defaults:
                        ItemMarks(self.doc, *self.path).complete(path, self.item_names[path], fields[key])
                elif self.path[0] in self.doc.stale.item_defaults and self.has_whole_items(path):
                    for inner, items in lists_in(fields[key], path):
                        ItemMarks(self.doc, *self.path).complete_whole(inner, items)
        return fields

    def winner(self, field: str, store: RegisterStore) -> Written | None:
        """Return the write that counts in a live register of ``field``, or None if all are of a deleted row."""
        writes = store.ordered(self.doc.actors) if store.more else store.writes
        return writes[-1] if self.merge is None else self.merge.winner(field, writes)

    def has_whole_items(self, path: Keys) -> bool:
        """Whether ``path`` is in one value that was written with its empty fields, as by ``defaults`` and ``fill``."""
        stores = (shown_at(self.doc, (*self.path, *path[:depth])) for depth in range(1, len(path) + 1))
        store = next((store for store in stores if type(store) is not MapStore), None)
        if not is_weak(store):
            return False
        # The fields of a record that a plain map has written become weak too, when the first edit expands it.
        is_declared = self.doc.find((*group_of(self.path), "declared"), MapStore) is not None
        return is_declared or self.created_with is not None

    def without_remnants(self, store: Any, path: Keys, content: Any) -> Any:
        """Return ``content``, which was read from ``store``, without the elements that ``remnants`` lists.

        For a counter, subtract the initial values of creations that have lost, and surplus copies of a default.
        """
        if type(store) is CounterStore:
            for dot, amount in self._replaced.get(path, {}).items():
                row = store.table.get(dot & INDEX_MASK)
                if row is not None and row.base.seq < row.first <= dot >> INDEX_BITS:  # no removal has reset it since
                    content -= amount
            has_defaults = DEFAULT_MARKS in self.doc._root.children
            return content - excess(self.doc, (*self.path, *path)) if has_defaults else content
        remnants = self.remnants(store, path)
        if not remnants:
            return content
        kept = [element for index, element in enumerate(content) if index not in remnants]
        return "".join(kept) if type(store) is TextStore else kept

    def remnants(self, store: Any, path: Keys) -> set[int]:
        """Return the indices of the elements that a table hides in a list or text.

        Those are the items that one replica removed while another edited them, the elements of a creation that has
        lost to a concurrent one, and the items that concurrent assignments have repeated.
        """
        found: set[int] = set()
        if type(store) is ListStore and store.objects is not None:
            found.update(index for index, raw in enumerate(store.content()) if raw == REVIVED)
        if path in self._replaced and type(store) in (ListStore, TextStore):
            ends = {self.doc.actors.names[dot & INDEX_MASK]: dot >> INDEX_BITS for dot in self._replaced[path]}
            found.update(index for index, (actor, seq, _) in enumerate(names_in(store)) if seq <= ends.get(actor, 0))
        if type(store) is ListStore and len(store.authors) > 1:
            found |= self._repeats(store, path, found)
        return found

    def _repeats(self, store: ListStore, path: Keys, hidden: set[int]) -> set[int]:
        key, id = self.path
        mark = self.doc.find((TABLE_MARKS + key, CHANGED, id, path[0]), RegisterStore)
        shortest = shortest_assigned(mark, path) if mark is not None and mark.more else None
        # Of the copies of a default, the oldest stays. Removing that one too would leave none.
        if shortest is None or len(copies_at(self.doc, (key, id, *path))) > 1:
            return set()
        items: Any = store.value(self.doc.actors)
        repeats = repeats_in(names_in(store), items, hidden, shortest)
        if repeats:
            self.lists_with_repeats.add(path)
        return repeats

    def shown(self, parent: MapStore, path: Keys) -> Any:
        """The object that holds the field at ``path``, or None."""
        shown = parent.shown(path[-1])
        kind = self.parts.get(path)
        if shown is None or shown.kind == kind:
            return shown
        if path not in self.parts and (self.created_with is None or type(shown) is not MapStore):
            return shown
        if kind is None:  # removed, or a piece of a nested record that an earlier record with this id had
            shown = parent.child(path[-1], RegisterStore)
            return None if shown is None or self._is_weak(shown, path) else shown
        return next((store for store in parent.live(path[-1]) if not self._is_weak(store, path)), None)

    def _is_weak(self, store: Any, path: Keys) -> bool:
        """Whether ``store`` has only weak writes, which the mark of ``path`` hides.

        Without a wall clock, timestamps count from 1, so an actor's first ordinary change has ``EXPANDED_STAMP`` too.
        Marks are never weak, so one with that timestamp is from such a change, and must not hide its actor's value.
        Counting from 2 would not help stored documents, and ``from_value`` must write the same bytes in every release.
        """
        if not is_weak(store):
            return False
        actors = _actors_at_expanded_stamp(store)
        if not actors or path not in self.parts:
            return True
        key, id = self.path
        mark = self.doc.find((TABLE_MARKS + key, PARTS, id, key_for(list(path))), RegisterStore)
        if mark is None or not mark.is_live():
            mark = self.doc.find((TABLE_MARKS + key, RECORDS, id), RegisterStore)
        return mark is None or actors.isdisjoint(_actors_at_expanded_stamp(mark))

    def _with_empty_parts(self, fields: dict[str, Value]) -> dict[str, Value]:
        add_empty_parts(fields, sorted(self.parts.items()))
        return fields


def add_empty_parts(fields: dict[str, Value], parts: Iterable[tuple[Keys, str | None]]) -> None:
    """Add an empty value for each of the sorted ``parts`` that ``fields`` lacks. Empty objects are invisible."""
    for path, kind in parts:
        parent: Any = fields
        for key in path[:-1]:
            parent = parent.get(key) if type(parent) is dict else None
        if path and kind is not None and type(parent) is dict and path[-1] not in parent:
            parent[path[-1]] = type(EMPTY[kind])()


def _actors_at_expanded_stamp(store: RegisterStore) -> set[int]:
    return {dot & INDEX_MASK for dot, stamp, _ in store.writes if stamp == EXPANDED_STAMP}


@lru_cache(SHAPES_CACHED)
def created_parts(raw: bytes) -> list[RecordPart]:
    try:
        return _decode_parts(raw)
    except msgspec.DecodeError:
        return []
