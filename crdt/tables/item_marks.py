"""Records which maps, lists, sets, texts and counters the items of a list have.

An item stores no empty one. So only a mark tells an emptied field from one that is newer than the item, and has to show
its default. These marks are under ``parts/ID/items``, and each lists paths in an item. The items of one insertion share
a mark, and an item that gains a field gets one of its own as well. An item has the fields of both.

An item without a mark is from data before format 7, or was written through a plain map. All that it lacks counts as
empty.

``defaults`` and ``fill`` store a list as one value, whose items are *whole*: they have their empty fields too. Those
need no marks until the first edit expands the list. ``item_copies`` merges their fields if several replicas do that.

Plain values have no place for marks. So an item that lacks a field lists it under the key ``LACKS``, provided that the
table was opened with a model that has a default for it (``watch_defaults``). Other items are read as they are stored.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache

import msgspec

from gossamer.crdt.core.marks import PARTS, TABLE_MARKS, key_for
from gossamer.crdt.core.path import Name, Route, below
from gossamer.crdt.core.value import Value
from gossamer.crdt.defaults.copies import copies_at, excess, mark_map_copy
from gossamer.crdt.defaults.marks import Keys, mark_of, shown_at
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.shape import ItemDefault, Shape
from gossamer.crdt.types.map import MapStore, delete
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.register import RegisterStore, assign

ITEMS = "items"
LACKS = "$gossamer.lacks"
MARKS_CACHED = 256  # most items of a table have the same fields

type Fields = frozenset[Keys]  # paths in an item

_decode_fields = msgspec.msgpack.Decoder(frozenset[tuple[str, ...]]).decode


def watch_defaults(doc: DocumentWriter, key: str, defaults: Collection[ItemDefault]) -> None:
    """From now on, let the table's items list those of a model's ``Shape.item_defaults`` that they lack."""
    if defaults:
        doc.stale.item_defaults.setdefault(key, set()).update(defaults)


def split_lacking(item: dict[str, Value]) -> tuple[dict[str, Value], Fields]:
    """Return a plain item without ``LACKS``, and the fields that it lists there."""
    if LACKS not in item:
        return item, frozenset()
    fields = {key: entry for key, entry in item.items() if key != LACKS}
    try:
        return fields, msgspec.convert(item[LACKS], frozenset[tuple[str, ...]])
    except msgspec.ValidationError:  # it comes from a file or a plain map
        return fields, frozenset()


def without_lacking(plain: Value) -> Value:
    """Return a copy of any plain value without ``LACKS``."""
    if type(plain) is list:
        return [without_lacking(item) for item in plain]
    if type(plain) is dict:
        return {key: without_lacking(entry) for key, entry in plain.items() if key != LACKS}
    return plain


def lists_in(plain: Value, path: Keys) -> Iterator[tuple[Keys, list[Value]]]:
    """Yield the lists that only dicts separate from ``plain``, which is at ``path``, each with its own path."""
    if type(plain) is list:
        yield path, plain
    elif type(plain) is dict:
        for key, entry in plain.items():
            yield from lists_in(entry, (*path, key))


def has_items(plain: Value) -> bool:
    return any(dict in map(type, items) for _, items in lists_in(plain, ()))


def is_stored(item: dict[str, Value], field: Keys) -> bool:
    return field[-1] in _map_at(item, field[:-1])


def value_at(value: Value, path: Keys) -> Value:
    for key in path:
        value = value.get(key) if type(value) is dict else None
    return value


def fields_below(fields: Fields, key: str) -> Fields:
    """The paths inside the field ``key``."""
    return frozenset(path[1:] for path in fields if path[:1] == (key,))


class ItemMarks:
    """The marks of the items in one record. ``path`` is always that of a list in the record."""

    def __init__(self, doc: DocumentWriter, key: str, id: str) -> None:
        self._doc = doc
        self._record = (key, id)
        self._place = (TABLE_MARKS + key, PARTS, id, ITEMS)

    def fields(self, path: Keys, name: Name) -> Fields | None:
        """The fields that an item has even while they are empty. None if it has no mark."""
        marked = self._marked(name)
        if marked is None:
            return None
        # Edits from before format 7 have left no mark when they filled a field and emptied it again.
        item = self._doc.find(self._route(path, name), MapStore)
        return marked if item is None else marked.union(_emptied(item, ()))

    def defaults(self, path: Keys) -> Fields:
        """The fields of this list's items for which a model of the table has a default."""
        key, _ = self._record
        watched = self._doc.stale.item_defaults.get(key, ())
        list_keys = (path[-1], None) if len(path) > 1 else path  # a field of the record is no entry of a dict
        return frozenset(field for list_key, field in watched if list_key in list_keys)

    def complete(self, path: Keys, names: list[Name], items: list[Value]) -> None:
        """Add ``LACKS`` to the plain ``items``, and subtract the surplus copies of a default from their counters."""
        defaults = sorted(self.defaults(path))
        if not defaults:
            return
        for name, item in zip(names, items, strict=True):
            fields = self.fields(path, name) if type(item) is dict else None
            if fields is None:
                continue
            lacking = []
            for field in defaults:
                parent = _map_at(item, field[:-1])
                if type(parent.get(field[-1])) is int:
                    parent[field[-1]] -= excess(self._doc, self._route(path, name, field))
                elif field[-1] not in parent and field not in fields:
                    lacking.append(list(field))
            if lacking:
                item[LACKS] = lacking

    def complete_whole(self, path: Keys, items: list[Value]) -> None:
        """Add ``LACKS`` to the items of a list that is one value."""
        defaults = sorted(self.defaults(path))
        for item in items:
            if type(item) is dict and (lacking := [list(field) for field in defaults if not is_stored(item, field)]):
                item[LACKS] = lacking

    def assign(self, path: Keys, wanted: Mapping[Name, Fields | None]) -> None:
        """Give each item these fields, or no mark. With an item, ``wanted`` has all others of its insertion."""
        insertions: dict[str, list[Name]] = {}
        for name in wanted:
            insertions.setdefault(insertion_key(name), []).append(name)
        for shared_key, names in insertions.items():
            if all(self.fields(path, name) == wanted[name] for name in names):
                continue
            is_shared = len({wanted[name] for name in names}) == 1
            self._write(shared_key, wanted[names[0]] if is_shared else None)
            for name in names:
                self._write(_item_key(name), None if is_shared else wanted[name])

    def forget(self, path: Keys, before: Iterable[Name], after: Iterable[Name]) -> None:
        """Delete the marks of the items that were removed."""
        kept = set(after)
        removed = [name for name in before if name not in kept]
        if not removed:
            return
        for name in removed:
            self.forget_item(path, name)
        unused = {name[:2] for name in removed} - {name[:2] for name in kept}
        for actor, seq in sorted(unused):
            self._write(insertion_key((actor, seq, 0)), None)

    def forget_item(self, path: Keys, name: Name) -> None:
        """Delete the marks that an item does not share with the others of its insertion."""
        for field in sorted(self._marked(name) or ()):
            delete(self._doc, mark_of(self._route(path, name, field), "copies"))
            delete(self._doc, mark_of(self._route(path, name, field), "removed"))
        self._write(_item_key(name), None)

    def copy_initial(self, path: Keys, name: Name, field: Keys, kind: str) -> None:
        """Prepare the first edit of a field that is still as it was in a list that was one value.

        That did not know the types of the fields. The value is stored again as a copy (``defaults.copies``), so that it
        counts once if several replicas do that, and so that the edit can be told from it.
        """
        place = self._route(path, name, field)
        store = shown_at(self._doc, place)
        if store is None or store.kind not in ("register", "list") or field not in (self._marked(name) or ()):
            return
        if store.kind == kind and (copies_at(self._doc, place) or not self._has_initial(path, name, field)):
            return
        value = store.value(self._doc.actors)
        if value and type(value) is type(EMPTY[kind]):
            self._doc.expand(place, kind, value)

    def _has_initial(self, path: Keys, name: Name, field: Keys) -> bool:
        copies = copies_at(self._doc, (*self._record, *path))
        return any(value_at(copy.element(name), field) for copy in copies)

    def add(self, name: Name, fields: Fields) -> None:
        """Give an item further fields."""
        if fields:
            own = self._read(_item_key(name)) or frozenset()
            self._write(_item_key(name), own | fields)

    def gain(self, path: Keys, name: Name, field: Keys, shape: Shape, shown: Value) -> None:
        """Prepare an edit of a field. If the item lacks it, store the default that the program was ``shown``."""
        marked = self._marked(name)
        if marked is None or field in marked:
            return
        place = self._route(path, name, field)
        parent = self._doc.find(place[:-1], MapStore)
        gained = {field}
        if parent is None or all(store.is_bottom() for store in parent.at(field[-1])):
            self._expand(place, shape, shown)
            gained.update((*field, *inner) for inner in shape.part_paths)
        self.add(name, frozenset(gained))

    def _expand(self, place: Keys, shape: Shape, default: Value) -> None:
        """Store a default as copies (``defaults.copies``), so that it counts once if several replicas do that."""
        if shape.kind_for(default) == "register":
            return
        if not shape.fields:
            self._doc.expand(place, shape.kind, default)
            if shape.kind == "map" and default:
                mark_map_copy(self._doc, place, default)
            return
        parts = [key for key, entry in default.items() if shape.at(key).kind_for(entry) != "register"]
        self._doc.expand(place, "map", {key: entry for key, entry in default.items() if key not in parts})
        for key in parts:
            self._expand(below(place, key), shape.at(key), default[key])

    def _route(self, path: Keys, name: Name, field: Keys = ()) -> Route:
        return Route((*self._record, *path, name, *field))

    def _marked(self, name: Name) -> Fields | None:
        shared = self._read(insertion_key(name))
        own = self._read(_item_key(name))
        if shared is None or own is None:
            return own if shared is None else shared
        return shared | own

    def _read(self, key: str) -> Fields | None:
        mark = self._doc.find((*self._place, key), RegisterStore)
        if mark is None or not mark.is_live():
            return None
        fields: Fields = frozenset()
        return fields.union(*(_fields_in(raw) for _, _, raw in mark.writes))

    def _write(self, key: str, fields: Fields | None) -> None:
        if fields is None:
            delete(self._doc, (*self._place, key))
        else:
            assign(self._doc, (*self._place, key), mark_value(fields))


def gain_field(doc: DocumentWriter, place: Keys, shape: Shape, shown: Value) -> None:
    """``ItemMarks.gain`` for the field at ``place``, which is a whole path through one list."""
    ItemMarks(doc, *place[:2]).gain(*_split_at_item(place), shape, shown)


def copy_initial_field(doc: DocumentWriter, place: Keys, kind: str) -> None:
    """``ItemMarks.copy_initial`` for the field at ``place``, which is a whole path through one list."""
    ItemMarks(doc, *place[:2]).copy_initial(*_split_at_item(place), kind)


def _split_at_item(place: Keys) -> tuple[Keys, Name, Keys]:
    """The path of the list in its record, the name of the item, and the path in that."""
    steps = tuple(place[2:])
    at = next(index for index, step in enumerate(steps) if type(step) is not str)
    return steps[:at], steps[at], steps[at + 1 :]


def mark_value(fields: Fields) -> Value:
    return [list(field) for field in sorted(fields)]


def insertion_key(name: Name) -> str:
    """The key of the mark that an item shares with the others of its insertion."""
    actor, seq, _ = name
    return key_for([actor, seq])


def _item_key(name: Name) -> str:
    return key_for(list(name))


@lru_cache(MARKS_CACHED)
def _fields_in(raw: bytes) -> Fields:
    with suppress(msgspec.DecodeError):
        return _decode_fields(raw)
    return frozenset()


def _emptied(store: MapStore, above: Keys) -> Iterator[Keys]:
    """The fields that show nothing, but still have the tombstones of their elements."""
    for key in store.children:
        if store.shown(key) is None and not all(part.is_bottom() for part in store.at(key)):
            yield (*above, key)
        if (nested := store.child(key, MapStore)) is not None:
            yield from _emptied(nested, (*above, key))


def _map_at(item: dict[str, Value], path: Keys) -> dict[str, Value]:
    for key in path:
        entry = item.get(key)
        item = entry if type(entry) is dict else {}
    return item
