"""Creates, changes and deletes one record.

A *part* is a map, list, set, text or counter in a record. *Marks* are hidden registers that list which records and
parts exist. *Remnants* are what a concurrent edit leaves of a deleted one. ``reading`` has the rules for all three.

An edit works with three versions of a value. The program began with ``old`` and made ``new``, and the document has
``now``. Only the difference between ``old`` and ``new`` is written, so that the edits of others stay.
"""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.hlc import EXPANDED_STAMP
from gossamer.crdt.core.marks import CHANGED, PARTS, RECORDS, TABLE_MARKS, key_for
from gossamer.crdt.core.path import Name, Route, Step, as_wire, below
from gossamer.crdt.core.value import Value
from gossamer.crdt.defaults.marks import Keys, group_of, mark_of, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.tables.edits import EditOrigin, ListAsRead, edit_list, edit_object, is_equal, is_same
from gossamer.crdt.tables.generations import (
    FIRST,
    Generation,
    generations_of,
    mark_generation,
    mark_updates,
    next_generations,
)
from gossamer.crdt.tables.item_marks import LACKS, Fields, ItemMarks, split_lacking, value_at, without_lacking
from gossamer.crdt.tables.purging import purge_fields
from gossamer.crdt.tables.reading import ABSENT, NEEDS_CREATION, StoredRecord
from gossamer.crdt.tables.repeats import changed_mark, has_repeats
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.spelling import is_respelled, respell
from gossamer.crdt.tables.unfit import report_replaced_item
from gossamer.crdt.types.counter import Counter
from gossamer.crdt.types.elements import names_in, remove_at
from gossamer.crdt.types.handle import HANDLES
from gossamer.crdt.types.list import List
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.register import RegisterStore, assign, is_weak


def delete_record(doc: DocumentWriter, key: str, id: str) -> None:
    with doc.deleting(), doc.together():
        remove_remnants(doc, key, id)
        assign(doc, (TABLE_MARKS + key, RECORDS, id), None)


def remove_remnants(doc: DocumentWriter, key: str, id: str, *, is_replaced: bool = False, width: int = 0) -> None:
    """Delete the record's fields, and the marks of its edits and expansions. The caller writes ``records/ID``.

    ``is_replaced``: the caller creates the record anew. Concurrent edits are then visible, so they keep their places.
    ``width`` is the number of its fields then, which lets a row of SQL be read quickly (``generations``).
    """
    if is_replaced:
        generation = Generation(next_generations(doc, key, [id]).get(id, FIRST), width)
        delete(doc, (key, id))
    else:
        generation = Generation(generations_of(doc, key, [id]).get(id, Generation(FIRST)).number)
        purge_fields(doc, key, id)
    delete(doc, (TABLE_MARKS + key, PARTS, id))
    delete(doc, (TABLE_MARKS + key, CHANGED, id))
    for section in ("copies", "removed", "carried"):
        delete(doc, (*group_of((key, id)), section))
    mark_generation(doc, key, id, generation)


def mark_edit(stored: StoredRecord, first: int) -> None:
    """Note that the writes from the sequence number ``first`` on are no record without its creation.

    ``expire`` may be removing that. Each edit repeats this, since it also removes the marks of those that it has seen.
    """
    key, id = stored.path
    if stored.merge is not None:
        mark_updates(stored.doc, key, id, first)
    has_fields = stored.store is None or type(stored.store) is MapStore  # else see ``expand_plain_value``
    if stored.creations and has_fields:
        assign(stored.doc, (TABLE_MARKS + key, CHANGED, id, NEEDS_CREATION), True)


def remove_record_mark(doc: DocumentWriter, key: str, id: str) -> None:
    """Make this a record without a creation, which the marks of earlier or concurrent edits must not hide."""
    delete(doc, (TABLE_MARKS + key, RECORDS, id))
    assign(doc, (TABLE_MARKS + key, CHANGED, id, NEEDS_CREATION), False)


def write_together(
    change: Callable[[], AbstractContextManager[None]], write: Callable[[str], bool], ids: list[str]
) -> int:
    """Call ``write`` for each id, in one ``change`` or in as many as their size needs. Returns how many were true."""
    try:
        with change():
            return sum(map(write, ids))
    except ChangeTooLarge:
        if len(ids) == 1:
            raise
    middle = len(ids) // 2
    return write_together(change, write, ids[:middle]) + write_together(change, write, ids[middle:])


def created_part(doc: DocumentWriter, record: Keys, path: Keys, kind: str | None) -> list[Value]:
    """The entry for a part in the mark of a record that has just been written."""
    amount = Counter(doc, (*record, *path)).value if kind == "counter" else 0
    return [list(path), kind, amount] if amount else [list(path), kind]


class RecordWriter:
    """Writes to the record that ``stored`` has just read, as one change. Paths begin at the record."""

    def __init__(
        self,
        stored: StoredRecord,
        shape: Shape,
        origin: EditOrigin | None = None,
        is_atomic: bool = True,
        is_as_stored: bool = False,
    ) -> None:
        """``origin`` is what the program has based its edit on, if that may be an earlier state.

        Unless it ``is_atomic``, it writes as many changes as their size needs, and an error undoes nothing.
        ``is_as_stored``: the items that it adds were read without a model, so they leave out their empty fields.
        """
        self._together = stored.doc.together if is_atomic else nullcontext
        self._is_assignment = origin is None
        self._origin = origin or EditOrigin(stored)
        self._read = self._origin.copy or self._origin.stored
        self._removed_since = _removed_since(shape, self._origin, stored)
        self._doc = stored.doc
        self._stored = stored
        self._shape = shape
        self._marked: dict[Keys, str | None] = {}  # the parts that this change adds or removes
        self._edited_lists: list[Keys] = []
        self._items = ItemMarks(stored.doc, *stored.path)
        self._is_as_stored = is_as_stored

    def create(self, value: dict[str, Value]) -> None:
        key, id = self._stored.path
        self._stored.parts.clear()
        with self._together():
            remove_remnants(self._doc, key, id, is_replaced=True, width=len(value))
            self._edit_map((), self._shape, {}, value, {})
            self._keep_if_empty(value)
            parts = [created_part(self._doc, (key, id), path, kind) for path, kind in self._marked.items()]
            try:
                assign(self._doc, (TABLE_MARKS + key, RECORDS, id), parts)
            except InvalidValue:  # edits have added more parts than one mark can list
                assign(self._doc, (TABLE_MARKS + key, RECORDS, id), [])
                self._write_marks()

    def _write_marks(self) -> None:
        key, id = self._stored.path
        for path, kind in self._marked.items():
            assign(self._doc, (TABLE_MARKS + key, PARTS, id, key_for(list(path))), [list(path), kind])

    def edit(self, old: dict[str, Value], new: dict[str, Value]) -> None:
        """Write what differs between ``old`` and ``new``. The record may have changed since ``old`` was read."""
        differing = [field for field, value in new.items() if not is_same(old.get(field, ABSENT), value)]
        if old.keys() == new.keys() and (not differing or self._set_register(differing, old, new)):
            return
        changed = [
            field for field in differing if not is_equal(self._shape.at(field), old.get(field, ABSENT), new[field])
        ]
        key, id = self._stored.path
        with self._together():
            first = self._doc.upcoming
            expand_plain_value(self._stored)
            self._remove_repeats(changed)
            self._edit_map((), self._shape, old, new, self._stored.value)
            self._keep_if_empty({field: new[field] for field in new if field in changed or field in self._stored.value})
            self._write_marks()
            lengths = self._assigned_lengths()
            for field in changed:
                if self._shape.at(field).kind_for(new[field]) != "register":
                    assign(self._doc, (TABLE_MARKS + key, CHANGED, id, field), changed_mark(field, lengths))
            if self._doc.upcoming != first:
                mark_edit(self._stored, first)

    def _remove_repeats(self, fields: list[str]) -> None:
        """Remove the hidden repeats from all lists in these fields, since their new marks would show them again."""
        for path in sorted(path for path in self._stored.lists_with_repeats if path[0] in fields):
            handle = List(self._doc, (*self._stored.path, *path))
            before = self._names_in(handle)
            remove_at(handle, self._stored.remnants(self._doc.find(handle._path, ListStore), path))
            self._items.forget(path, before, self._names_in(handle))

    def _assigned_lengths(self) -> dict[Keys, int]:
        """Return the length of each list that an assignment has changed, and left without repeats."""
        if not self._is_assignment:
            return {}
        lists = {path: List(self._doc, (*self._stored.path, *path)).value for path in self._edited_lists}
        return {path: len(items) for path, items in lists.items() if not has_repeats(items)}

    def _set_register(self, changed: list[str], old: dict[str, Value], new: dict[str, Value]) -> bool:
        """Write an edit of one register, which changes no part. For any other edit, only return False."""
        if len(changed) > 1:
            return False
        (field,) = changed
        store = self._stored.store
        is_register = type(store) is MapStore and type(store.children.get(field)) is RegisterStore
        if not is_register or self._shape.at(field).kind != "register" or (field,) in self._stored.parts:
            return False
        if is_respelled(self._shape.at(field), old[field], new[field]):
            return False
        try:
            with self._together():
                first = self._doc.upcoming
                assign(self._doc, (*self._stored.path, field), new[field])
                mark_edit(self._stored, first)
        except InvalidValue as wrong:
            wrong.below(field)
            raise
        return True

    def _keep_if_empty(self, value: dict[str, Value]) -> None:
        """List the record itself as a part if it has no register, since it would vanish once its parts are empty.

        Other records are not listed, so that deleting their key through a plain map still deletes them.
        """
        if _can_vanish(self._shape, value):
            self._mark((), "map")

    def _mark(self, path: Keys, kind: str | None) -> None:
        if self._stored.parts.get(path, ABSENT) != kind:
            self._marked[path] = kind
            self._stored.parts[path] = kind

    def _edit_map(self, path: Keys, shape: Shape, old: Value, new: Value, now: Value) -> None:
        handle = Map(self._doc, (*self._stored.path, *path))
        for key in old:
            if key not in new:
                self._remove_entry((*path, key))
        for key, value in new.items():
            field = shape.at(key)
            if key in old and is_equal(field, old[key], value):
                continue
            write = partial(self._edit_field, (*path, key), field, old.get(key, ABSENT), value, now.get(key, ABSENT))
            try:
                handle._at(key)  # checks the key and the depth
                if key in old and is_respelled(field, old[key], value):
                    unstored = old[key] if key in shape.fields else ABSENT  # a default, or an entry that was removed
                    respell(self._doc, field, old[key], value, now.get(key, unstored), write)
                else:
                    write()
            except InvalidValue as wrong:
                wrong.below(key)
                raise

    def _edit_field(self, path: Keys, shape: Shape, old: Value, new: Value, now: Value) -> None:
        place = (*self._stored.path, *path)
        kind = shape.kind_for(new)
        if kind == "register":
            store = shown_at(self._doc, place)
            if self._stored.parts.get(path) or (store is not None and store.kind != kind):
                self._remove(path)
            elif len(path) > 1 and is_weak(store):
                self._mark(path, None)  # if the entry is removed later, a concurrent copy of its default stays hidden
            assign(self._doc, place, new)
            return
        if kind == "text" and self._origin.base is not None and now == new:
            return  # the same save was made before, and repeating it would insert the text twice
        if shape.kind_for(old) != kind:
            old = EMPTY[kind]
        elif shape.kind_for(now) != kind and path in self._removed_since:
            return  # it was removed after `old` was read, and a delete wins
        if shape.kind_for(now) != kind:
            now = old
        handle = self._open(path, shape, kind, now)
        if (
            kind != "map"
            or shape.entries is not None
            or _can_vanish(shape, {key: new[key] for key in new if key in now or key not in old})
        ):
            self._mark(path, kind)  # a part of a default has no mark yet
        if kind == "list":
            self._edited_lists.append(path)
        if kind == "map":
            self._edit_map(path, shape, old, new, now)
        elif kind == "list" and shape.entries is not None and shape.entries.fields:
            self._edit_items(handle, path, shape, old, new)
        elif kind == "list":
            edit_list(handle, shape, old, new, self._list_as_read(path, shape, old))
        else:
            edit_object(handle, shape, old, new)

    def _edit_items(self, handle: List, path: Keys, shape: Shape, old: list[Value], new: list[Value]) -> None:
        """Edit a list of models, and keep the marks of its items up to date."""
        item = shape.entries or REGISTER
        before = self._names_in(handle)
        added = edit_list(handle, shape, old, new, self._list_as_read(path, shape, old))
        self._items.forget(path, before, self._names_in(handle))
        marks: dict[Name, Fields | None] = {}
        for name, value in added.items():
            marks[name] = self._stored_fields(path, item, value) if self._is_as_stored else item.part_paths
        self._items.assign(path, marks)

    def _mark_expanded(self, handle: List, path: Keys, item: Shape, values: list[Value], are_whole: bool) -> None:
        """Mark the items of a list that was one value, if it is known what they lack."""
        marks: dict[Name, Fields | None] = {}
        for name, value in zip(self._names_in(handle), values, strict=True):
            is_known = type(value) is dict and (are_whole or LACKS in value)
            marks[name] = self._stored_fields(path, item, value) if is_known else None
        self._items.assign(path, marks)

    def _names_in(self, handle: List) -> list[Name]:
        store = self._doc.find(handle._path, ListStore)
        return [] if store is None else names_in(store)

    def _stored_fields(self, path: Keys, item: Shape, value: Value) -> Fields:
        """The fields of an item that was read without a model. It may have emptied any that it is not known to lack."""
        _, lacking = split_lacking(value)
        return (item.part_paths | self._items.defaults(path)) - lacking

    def _list_as_read(self, path: Keys, shape: Shape, default: list[Value]) -> ListAsRead:
        # Plain values have no names by which an edit could find them, so it matches them as a save does.
        is_copy = self._origin.copy is not None and shape.entries is not None
        read = self._read if is_copy else self._origin.stored
        values = value_at(read.value, path)
        sources = self._origin.sources
        # Only an ``edit`` has sources. All other writes have only the values of the items.
        on_replaced = None if sources is None else partial(self._warn_of_replaced_item, path)
        if type(values) is not list:
            return ListAsRead(default, sources=sources, on_replaced=on_replaced)
        current = value_at(self._origin.current, path)
        names = read.item_names.get(path)
        return ListAsRead(values, names, sources, current if type(current) is list else None, on_replaced, is_copy)

    def _warn_of_replaced_item(self, path: Keys, first_field: str) -> None:
        key, _ = self._stored.path
        if key in self._doc.stale.warned_tables:
            return
        self._doc.stale.warned_tables.add(key)
        report_replaced_item(key, path, first_field)

    def _open(self, path: Keys, shape: Shape, kind: str, value: Value) -> Any:
        """Return the field's handle, after removing remnants. If it must be created, it begins with ``value``."""
        place = (*self._stored.path, *path)
        parent = self._doc.find(place[:-1], MapStore)
        store = None if parent is None else self._stored.shown(parent, path)
        handle: Any = HANDLES[kind](self._doc, place)
        if store is None or [other.kind for other in parent.live(path[-1]) if not is_weak(other)] != [kind]:
            are_whole = store is None or self._stored.has_whole_items(path)  # without a store, the model has made them
            self._doc.expand(place, kind, without_lacking(value))
            if kind == "list" and shape.entries is not None and shape.entries.fields:
                self._mark_expanded(handle, path, shape.entries, value, are_whole)
            self._read.item_names.pop(path, None)
            self._mark(path, kind)
        else:
            remove_at(handle, self._stored.remnants(store, path))
        return handle

    def _remove_entry(self, path: Keys) -> None:
        """Remove an entry, and its marks where possible, so that a dict does not grow with the keys that it once had.

        That is safe because a nested map without a mark is read as a remnant anyway.
        """
        is_marked = path in self._stored.parts
        self._remove(path)
        created_with = self._stored.created_with
        if not is_marked or created_with is None or path[:1] not in created_with or path in created_with:
            return
        key, id = self._stored.path
        for part in sorted(part for part in self._stored.parts if part[: len(path)] == path):
            self._marked.pop(part, None)
            delete(self._doc, (TABLE_MARKS + key, PARTS, id, key_for(list(part))))

    def _remove(self, path: Keys) -> None:
        """Delete the field at ``path``, and mark as removed what a concurrent edit or default could bring back."""
        place = (*self._stored.path, *path)
        store = shown_at(self._doc, place)
        can_return = store is not None and (store.kind != "register" or is_weak(store))
        parts = [part for part in self._stored.parts if part[: len(path)] == path]
        for part in sorted({*parts, path} if can_return else parts):
            self._mark(part, None)
            delete(self._doc, mark_of((*self._stored.path, *part), "copies"))
        for inner, names in self._stored.item_names.items():
            if inner[: len(path)] == path:
                self._items.forget(inner, names, ())
        delete(self._doc, place)


def write_lacking(stored: StoredRecord, shape: Shape, value: dict[str, Value]) -> None:
    """Write the fields of ``value`` that the record lacks, as ``setdefault`` does.

    They equal the defaults of the model, so an edit has skipped them. But a later model may have other defaults.
    """
    doc = stored.doc
    lacking = list(_lacking(stored, stored.path, shape, stored.value, value))
    if not lacking:
        return
    with doc.together():
        expand_plain_value(stored)
    # Inside a default, which is one value, there is no place for a field.
    lacking = [(path, field, entry) for path, field, entry in lacking if _is_live_map(doc, path[:-1])]
    for is_register in (True, False):
        entries = [(path, entry) for path, field, entry in lacking if (field.kind == "register") == is_register]
        with doc.weakly(weak_stamp(doc, is_register)):
            first = doc.upcoming
            for path, entry in entries:
                assign(doc, as_wire(path), entry)
            if entries:
                mark_edit(stored, first)


def weak_stamp(doc: DocumentWriter, is_register: bool) -> int:
    """The timestamp for a field that a record lacks, depending on whether its shape is a register.

    Other fields get ``EXPANDED_STAMP``. They then count as weak, so readers prefer the object that an edit creates.
    """
    return max(doc.hlc.weak(), EXPANDED_STAMP) if is_register else EXPANDED_STAMP


def _is_live_map(doc: DocumentWriter, path: tuple[Step, ...]) -> bool:
    store = doc.find(path, MapStore)
    return bool(store and store.is_live())


def _lacking(
    stored: StoredRecord, place: tuple[Step, ...], shape: Shape, present: Value, value: Value
) -> Iterator[tuple[tuple[Step, ...], Shape, Value]]:
    """The place, the shape and the value of each field that ``value`` has, and ``present`` lacks."""
    kind = shape.kind_for(value)
    if kind != shape.kind_for(present):
        return
    if kind == "list":
        names = stored.item_names.get(place[2:], ())
        for name, stored_item, item in zip(names, present, value, strict=False):
            yield from _lacking(stored, below(place, name), shape.entries or REGISTER, stored_item, item)
    elif kind == "map":
        is_in_item = type(place) is Route  # there, a field that is lacking is empty
        for key, entry in value.items():
            field = shape.at(key)
            if key in present:
                yield from _lacking(stored, below(place, key), field, present[key], entry)
            elif key in shape.fields and not (is_in_item and field.kind_for(entry) != "register"):
                yield below(place, key), field, entry


def expand_plain_value(stored: StoredRecord) -> None:
    """Make a map of a record that was written as one value, through a plain map."""
    key, id = stored.path
    if stored.store is not None and type(stored.store) is not MapStore:
        remove_record_mark(stored.doc, key, id)
        stored.doc.expand((key, id), "map", stored.value)


def _removed_since(shape: Shape, origin: EditOrigin, stored: StoredRecord) -> set[Keys]:
    """The parts that others have removed since the program has read the record."""
    if origin.base is not None:
        # A field that is not stored was not removed, whatever its default is.
        lacking = shape.fields.keys() - stored.value.keys()
        current = {key: value for key, value in origin.current.items() if key not in lacking}
        return set(_removed_parts(shape, origin.base, current))
    if origin.stored is stored:
        return set()
    earlier = origin.stored.parts
    marked = {path for path, kind in stored.parts.items() if kind is None and earlier.get(path, True)}
    return marked | {path for path, kind in earlier.items() if kind and path not in stored.parts}


def _removed_parts(shape: Shape, base: Value, current: Value, above: Keys = ()) -> Iterator[Keys]:
    """The maps, lists, sets, texts and counters of ``base`` that were removed from their dict, or set to None."""
    for key, value in base.items():
        field = shape.at(key)
        kind = field.kind_for(value)
        if kind == "register" or (key in shape.fields and key not in current):
            continue
        if field.kind_for(current.get(key)) != kind:
            yield (*above, key)
        elif kind == "map":
            yield from _removed_parts(field, value, current[key], (*above, key))


def _can_vanish(shape: Shape, fields: dict[str, Value]) -> bool:
    """Whether the map has no register, so that it disappears when its parts are empty."""
    return all(shape.at(key).kind_for(value) != "register" for key, value in fields.items())
