"""Writes the difference between two plain values to a list, set, text or counter.

Writing the whole new value would undo what others have written meanwhile. Lists need the most work: plain items have no
identity, so ``matching`` must first pair the items of the versions.

Outside a transaction, it writes as many changes as the size of the difference needs.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple, cast

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.path import Name
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.tables.item_marks import LACKS, copy_initial_field, gain_field, without_lacking
from gossamer.crdt.tables.matching import Matches, field_of, match_by, match_items, without_renamed
from gossamer.crdt.tables.merging import merged_value, rebased_list
from gossamer.crdt.tables.model import Sources
from gossamer.crdt.tables.reading import ABSENT, StoredRecord
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.spelling import is_respelled, respell
from gossamer.crdt.types.elements import names_in, remove_at
from gossamer.crdt.types.list import List
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.text import CHUNK, Text


class RecordCopy(NamedTuple):
    """The parts of a ``StoredRecord`` by which an edit finds its list items again."""

    value: Value
    item_names: dict[Keys, list[Name]]


class EditOrigin(NamedTuple):
    """The state on which a program has based its change of a record.

    For ``Table.edit``, ``stored`` is the record as the block read it, and ``sources`` has the program's object for each
    plain dict. For ``Table.save``, ``stored`` is the record as it is now, and ``current`` is the same as the model
    would write it. ``base`` is then the version that the program began with, which may be older. An edit of a record
    that has changed meanwhile is a save that also has a ``copy`` of that version.
    """

    stored: StoredRecord
    sources: Sources | None = None
    base: Value = None
    current: Value = None
    copy: RecordCopy | None = None


class ListAsRead(NamedTuple):
    """A list as it was stored when the program read it. ``names`` are those of its items, if it has any.

    ``sources`` and ``current`` are those of the ``EditOrigin``. ``on_replaced`` is called with the name of the items'
    first field, if an item is replaced by a new one with the same value there. If it ``is_copy``, an edit has
    read it earlier, and follows its items as objects and by their names.
    """

    values: list[Value]
    names: list[Name] | None = None
    sources: Sources | None = None
    current: list[Value] | None = None
    on_replaced: Callable[[str], None] | None = None
    is_copy: bool = False


def kept_items(shape: Shape, old: Value, new: Value, sources: Sources) -> list[tuple[int, int]]:
    """Return which items of lists in ``old`` are which in ``new``, by their positions among all dicts of both.

    Unlike ``sources``, this can be sent to a node that does not have the model.
    """
    positions = {id(plain): position for position, plain in enumerate(_dicts([old, new]))}
    return [(positions[id(before)], positions[id(after)]) for before, after in _paired_items(shape, old, new, sources)]


def sources_of(kept: list[tuple[int, int]], old: Value, new: Value) -> Sources:
    """Return the ``Sources`` by which copies of ``old`` and ``new`` get the result of ``kept_items``."""
    dicts = list(_dicts([old, new]))
    return {id(dicts[position]): (pair, dicts[position]) for pair in kept for position in pair}


def _paired_items(shape: Shape, old: Value, new: Value, sources: Sources) -> Iterator[tuple[Value, Value]]:
    kinds = {shape.kind_for(old), shape.kind_for(new)}
    if kinds == {"map"}:
        for key in old:
            if key in new:
                yield from _paired_items(shape.at(key), old[key], new[key], sources)
    elif kinds == {"list"}:
        item = shape.entries or REGISTER
        for index, origin in match_items(item, new, old, sources).items():
            if type(old[origin]) is type(new[index]) is dict:
                yield old[origin], new[index]
                yield from _paired_items(item, old[origin], new[index], sources)


def _dicts(plain: Value) -> Iterator[Value]:
    if type(plain) is dict:
        yield plain
        plain = [*plain.values()]
    if type(plain) in (list, tuple):
        for part in plain:
            yield from _dicts(part)


def is_same(one: Value, other: Value) -> bool:
    """Whether two plain values are stored alike. So 1, 1.0 and True differ, and so do 0.0 and -0.0."""
    if type(one) is float:
        return type(other) is float and repr(one) == repr(other)
    if one != other or type(one) is not type(other):
        return False
    return type(one) not in (list, dict) or canonical(one) == canonical(other)


def is_equal(shape: Shape, one: Value, other: Value) -> bool:
    """Like ``is_same``, where the order of a set does not count."""
    kind = shape.kind_for(one)
    if kind == "register" or kind != shape.kind_for(other):
        return is_same(one, other)
    if kind == "map":
        return one.keys() == other.keys() and all(is_equal(shape.at(key), one[key], other[key]) for key in one)
    if kind == "set":
        return set(map(canonical, one)) == set(map(canonical, other))
    if kind == "list":
        return len(one) == len(other) and all(map(partial(is_equal, shape.entries or REGISTER), one, other))
    return is_same(one, other)


def edit_object(handle: Any, shape: Shape, old: Value, new: Value, current: Value = None) -> None:
    """Write the difference between ``old`` and ``new``. The only maps that come here are inside lists.

    For a save, ``current`` is the object as the model shows it now.
    """
    if is_same(old, new):
        return
    match shape.kind:
        case "map":
            _edit_item(handle, shape, old, new, current)
        case "list":
            read = ListAsRead(handle.value, current=current) if type(current) is list else ListAsRead(old)
            edit_list(handle, shape, old, new, read)
        case "set":
            _edit_set(handle, old, new)
        case "text":
            _edit_text(handle, old, new)
        case "counter":
            handle += new - old


def _is_one_change(handle: Any) -> bool:
    return handle._doc._transaction is not None


def _edit_text(text: Text, old: str, new: str) -> None:
    try:
        text.edit(new, old)
    except ChangeTooLarge:
        if _is_one_change(text):
            raise
        for begin, end, inserted in reversed(text._edits(old, new)):
            text.delete(begin, end - begin)
            for at in range(0, len(inserted), CHUNK):
                text.insert(begin + at, inserted[at : at + CHUNK])


def _edit_set(handle: Any, old: list[Value], new: list[Value]) -> None:
    before = {canonical(element): element for element in old}
    after = {canonical(element): element for element in new}
    for raw in sorted(before.keys() - after.keys()):
        handle.discard(before[raw])
    for raw in sorted(after.keys() - before.keys()):
        handle.add(after[raw])


def _edit_item(item: Map, shape: Shape, old: dict[str, Value], new: dict[str, Value], current: Value = None) -> None:
    for key in old:
        if key not in new:
            item.delete(key)
    for key, value in new.items():
        if (key in old and is_same(old[key], value)) or (key == LACKS and shape.fields):
            continue
        kind = shape.at(key).kind_for(value)
        if key in shape.fields and kind not in ("register", "map") and shape.at(key).kind_for(old.get(key)) == kind:
            copy_initial_field(cast("DocumentWriter", item._doc), item._at(key), kind)
        store = item._shown(key)
        is_converted = store is not None and store.kind != kind
        if is_converted:
            item.delete(key)
        try:
            if key in old and is_respelled(shape.at(key), old[key], value):
                now = item.get(key, old[key] if key in shape.fields else None)
                doc = cast("DocumentWriter", item._doc)
                respell(doc, shape.at(key), old[key], value, now, partial(item.__setitem__, key, value))
            elif kind == "register" and type(current) is dict and shape.at(key).declared_kind != kind:
                merged = merged_value(shape.at(key), old.get(key, ABSENT), value, current.get(key, ABSENT))
                if merged is not ABSENT:
                    item[key] = merged
            elif kind == "register":
                item[key] = value
            else:
                is_new = is_converted or shape.at(key).kind_for(old.get(key)) != kind
                shown = current.get(key) if type(current) is dict and not is_new else None
                base = EMPTY[kind] if is_new else old[key]
                if key in old and key in shape.fields:
                    gain_field(cast("DocumentWriter", item._doc), item._at(key), shape.at(key), base)
                edit_object(item._open(kind, key), shape.at(key), base, value, shown)
        except InvalidValue as wrong:
            wrong.below(key)
            raise


def edit_list(handle: List, shape: Shape, old: list[Value], new: list[Value], read: ListAsRead) -> dict[Name, Value]:
    """Apply the program's edit, from ``old`` to ``new``, to the list as it is now. Returns the maps that it adds.

    ``old`` is the model's view of ``read``, or of an earlier version.
    """
    item = shape.entries or REGISTER
    # Follow each item through the four versions: new, old, read, now.
    current = None if read.is_copy else read.current
    if current is None:
        to_old = match_items(item, new, old, read.sources)
        to_read = match_stored(item, old, read.values)
    else:
        to_read = match_stored(item, current, read.values)
        stored = {at: read.values[place] for at, place in to_read.items()}
        old, new, to_old = rebased_list(shape, old, new, current, stored)
    if read.on_replaced is not None and _has_replaced_item(item, old, new, to_old):
        read.on_replaced(item.identity)
    if read.names is None and item.kind == "map":
        to_now = match_items(item, without_lacking(read.values), handle.value)
    elif read.names is None:
        to_now = match_by(read.values, handle.value, canonical)
    else:
        store = handle._doc.find(handle._path, ListStore)
        to_now = match_by(read.names, [] if store is None else names_in(store), tuple)
    # Both are keyed by the index in ``new``. ``kept`` has the item's index as read, and ``places`` its index now.
    kept = {index: to_read[origin] for index, origin in sorted(to_old.items()) if origin in to_read}
    places = {index: to_now[origin] for index, origin in kept.items() if origin in to_now}
    shown = dict(enumerate(read.current)) if read.current is not None and len(read.current) == len(handle) else {}
    same_items = to_old if current is None else without_renamed(item, new, old, to_old)
    written: dict[Name, Value] = {}
    for index, place in places.items():
        if index in same_items:
            _edit_element(handle, place, item, old[to_old[index]], new[index], shown.get(place))
        else:
            handle[place] = Map
            written[_fill_item(handle, place, item, new[index])] = new[index]

    # A save leaves the stored items that the model does not show.
    is_save = current is not None
    known = to_read.values() if is_save else range(len(read.values))
    added = [index for index in range(len(new)) if index not in (to_old if is_save else kept)]
    if item.kind != "map":
        # A plain value that replaces another is an addition, even if the other one has been removed.
        unplaced = to_old.keys() - places.keys()
        added = sorted({*added, *(index for index in unplaced if not is_same(old[to_old[index]], new[index]))})
    removed = {to_now[origin] for origin in known if origin in to_now} - set(places.values())
    shifted = {place: at for at, place in enumerate(place for place in range(len(handle)) if place not in removed)}
    remove_at(handle, removed)
    places = {index: shifted[place] for index, place in places.items()}
    order = [to_old[index] for index in kept] if is_save else list(kept.values())
    if order != sorted(order):
        places = _move(handle, places)
    return written | _insert(handle, item, new, added, places)


def _has_replaced_item(item: Shape, old: list[Value], new: list[Value], to_old: Matches) -> bool:
    """Whether an added item has the first field of a removed one, so that the program may mean the same item."""
    kept = set(to_old.values())
    removed = {field_of(item.identity, value) for index, value in enumerate(old) if index not in kept}
    removed.discard(None)
    return any(field_of(item.identity, value) in removed for index, value in enumerate(new) if index not in to_old)


def match_stored(item: Shape, values: list[Value], stored: list[Value]) -> Matches:
    """Pair the items of the model with the stored ones, which may lack fields or have further ones."""
    if len(values) == len(stored) and all(map(partial(_has_same_registers, item), values, stored)):
        return {index: index for index in range(len(values))}
    return match_by(
        values, stored, canonical, partial(field_of, item.identity), lambda value: type(value) is dict or None
    )


def _has_same_registers(item: Shape, value: Value, stored: Value) -> bool:
    if type(value) is not dict or type(stored) is not dict:
        return is_same(value, stored)
    return all(value[key] == stored[key] for key in value.keys() & stored.keys() if item.at(key).kind == "register")


def _edit_element(handle: List, index: int, item: Shape, old: Value, new: Value, current: Value) -> None:
    if is_same(old, new):
        return
    _, name = handle._at_index(index)
    if name is None or item.kind_for(new) != "map":
        handle[index] = new
    else:
        _edit_item(handle.map(index), item, old, new, current)


def _move(handle: List, places: Matches) -> Matches:
    """Bring the elements at ``places`` into the order of its keys, and return where they are then."""
    order = list(range(len(handle)))
    moved = dict(zip(places, sorted(places.values()), strict=True))
    for index, place in places.items():
        order[moved[index]] = place
    handle._arrange(order)
    return moved


def _insert_run(handle: List, place: int, values: list[Any]) -> None:
    try:
        handle[place:place] = values
    except ChangeTooLarge:
        if _is_one_change(handle) or len(values) == 1:
            raise
        middle = len(values) // 2
        _insert_run(handle, place, values[:middle])
        _insert_run(handle, place + middle, values[middle:])


def _insert(handle: List, item: Shape, new: list[Value], added: list[int], places: Matches) -> dict[Name, Value]:
    """Insert each of ``added`` before the next element of ``new`` that the list has. Returns the maps among them."""
    written = {}
    following = len(handle)
    targets = {}
    for index in reversed(range(len(new))):
        following = places.get(index, following)
        targets[index] = following
    runs = [(place, [new[index] for index in run]) for place, run in groupby(added, targets.__getitem__)]
    for place, values in sorted(runs, key=itemgetter(0), reverse=True):
        _insert_run(handle, place, [Map if item.kind_for(value) == "map" else value for value in values])
        for index, value in enumerate(values, place):
            if item.kind_for(value) == "map":
                written[_fill_item(handle, index, item, value)] = value
    return written


def _fill_item(handle: List, index: int, item: Shape, value: Value) -> Name:
    """Write ``value`` into the new map at ``index``, and return its name."""
    fields = handle.map(index)
    _edit_item(fields, item, {}, value)
    return cast("Name", fields._path[-1])
