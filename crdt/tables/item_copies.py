"""Moves the edits of a duplicate item to its original, after concurrent first edits of a list that was one value.

``defaults.duplicates`` carries the registers of an item. This carries its *parts*: lists, sets, texts and counters, and
the maps that it has gained. Repeating such an edit twice would add up, so one replica is responsible for it.
"""

from collections.abc import Iterator
from typing import NamedTuple

from gossamer.crdt.core.hlc import EXPANDED_STAMP
from gossamer.crdt.core.path import Name, Route, below
from gossamer.crdt.core.value import Value
from gossamer.crdt.defaults import duplicates
from gossamer.crdt.defaults.copies import DefaultCopy, copies_at, excess, mark_map_copy
from gossamer.crdt.defaults.marks import Keys, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import REVIVED, ListStore
from gossamer.crdt.tables.edits import edit_object
from gossamer.crdt.tables.item_marks import Fields, ItemMarks, value_at
from gossamer.crdt.tables.shape import Shape
from gossamer.crdt.types.handle import HANDLES
from gossamer.crdt.types.map import delete
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.register import is_weak


class _PartEdit(NamedTuple):
    """What the program has made of the part at ``field``. For a map, ``old`` is the keys of its default."""

    field: Keys
    kind: str
    old: Value
    new: Value


def carry_parts(doc: DocumentWriter, copy: DefaultCopy, duplicate: Name, original: Name, is_responsible: bool) -> bool:
    """Move the edited parts of an item of ``copy`` to its original. Returns False if another has yet to do that."""
    if len(copy.path) < 3:  # it is no field of a record
        return True
    carrier = _PartCarrier(doc, copy, duplicate, original)
    edits = list(carrier.edits())
    if not is_responsible:
        return not edits
    carrier.carry(edits)
    return True


class _PartCarrier:
    def __init__(self, doc: DocumentWriter, copy: DefaultCopy, duplicate: Name, original: Name) -> None:
        place: Keys = copy.path
        key, id, *path = place
        self._doc = doc
        self._copy = copy
        self._path = tuple(path)
        self._marks = ItemMarks(doc, key, id)
        self._duplicate = duplicate
        self._original = original
        self._fields = self._fields_of(duplicate)
        self._had = self._fields_of(original)
        # Such an item has only what was written concurrently with its removal.
        self._is_revived = doc.find(copy.path, ListStore).content_of(duplicate) == REVIVED

    def edits(self) -> Iterator[_PartEdit]:
        """Yield the edits of the duplicate, each map before its parts."""
        for field in sorted(self._fields | self._had):
            place = self._place(self._duplicate, field)
            store = shown_at(self._doc, place)
            copies = copies_at(self._doc, place)
            if not copies and store is None:
                continue
            kind = copies[0].kind if copies else store.kind
            if kind not in EMPTY:
                continue
            new = store.value(self._doc.actors) if store is not None and store.kind == kind else EMPTY[kind]
            initial = value_at(self._copy.element(self._duplicate), field)
            if kind == "map":
                if not initial:
                    yield _PartEdit(field, kind, copies[0].value if copies else [], new)
            elif copies:
                if kind == "counter":
                    new -= excess(self._doc, place)
                yield _PartEdit(field, kind, copies[0].value, new)
            elif not initial or self._is_revived:
                yield _PartEdit(field, kind, EMPTY[kind], new)

    def carry(self, edits: list[_PartEdit]) -> None:
        for edit in edits:
            if edit.kind == "map":
                self._carry_map(edit, is_gained=edit.field not in self._had)
            else:
                self._carry_object(edit, is_gained=edit.field not in self._had)
        if edits:
            self._marks.add(self._original, self._fields - self._had)
        for field in sorted(self._fields | self._had):
            self._carry_removals(field)
        for edit in edits:
            delete(self._doc, self._place(self._duplicate, edit.field))
        self._marks.forget_item(self._path, self._duplicate)

    def _carry_map(self, edit: _PartEdit, is_gained: bool) -> None:
        """Carry the registers of a map. The weak ones are its default, and the others are the program's writes."""
        source = Map(self._doc, self._place(self._duplicate, edit.field))
        target = self._place(self._original, edit.field)
        for key, value in edit.new.items():
            store = source._shown(key)
            if store is None or store.kind != "register":
                continue
            if not is_weak(store):
                Map(self._doc, target)[key] = value
            elif is_gained:
                with self._doc.weakly(EXPANDED_STAMP):
                    Map(self._doc, target)[key] = value
        if is_gained and edit.old:
            mark_map_copy(self._doc, target, edit.old)
        elif deleted := set(edit.old) - edit.new.keys():
            self._delete_defaults(target, deleted)

    def _delete_defaults(self, place: Route, keys: set[str]) -> None:
        """Delete entries of a default by a copy that lacks them, since their weak writes may have yet to arrive."""
        copied = {key for copy in copies_at(self._doc, place) for key in copy.elements}
        deleted_before = {key for key in copied if shown_at(self._doc, below(place, key)) is None}
        mark_map_copy(self._doc, place, keys | deleted_before)
        duplicates.merge_maps(self._doc, copies_at(self._doc, place))

    def _carry_object(self, edit: _PartEdit, is_gained: bool) -> None:
        place = self._place(self._original, edit.field)
        self._marks.copy_initial(self._path, self._original, edit.field, edit.kind)
        store = shown_at(self._doc, place)
        # The original lacks the default if it never had it, or has lost it because the duplicate was emptied.
        lacks_default = store is None and not copies_at(self._doc, place)
        was_stored = bool(value_at(self._copy.element(self._duplicate), edit.field))
        if lacks_default and (is_gained or was_stored):
            self._doc.expand(place, edit.kind, edit.old)
        elif store is not None and store.kind != edit.kind:  # an empty value
            delete(self._doc, place)
        shape = Shape()
        shape.kind = shape.declared_kind = edit.kind
        edit_object(HANDLES[edit.kind](self._doc, place), shape, edit.old, edit.new)

    def _carry_removals(self, field: Keys) -> None:
        """Record what was removed from a default, as the repair after an edit would. No repair follows a repair."""
        copies = copies_at(self._doc, self._place(self._original, field))
        if copies and copies[0].kind not in ("counter", "map"):
            duplicates.carry_removals(self._doc, self._place(self._duplicate, field), copies)

    def _fields_of(self, name: Name) -> Fields:
        return self._marks.fields(self._path, name) or frozenset()

    def _place(self, name: Name, field: Keys) -> Route:
        return Route((*self._copy.path, name, *field))
