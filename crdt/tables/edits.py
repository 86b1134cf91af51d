"""Writes the difference between two plain values to a list, set, text or counter.

Writing the whole new value would undo what others have written meanwhile. Lists need the most work: plain items have no
identity, so the items of the versions must first be matched with each other.

Outside a transaction, it writes as many changes as the size of the difference needs.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from functools import cache, partial
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias, cast

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.path import Name
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.sequence.nested import ListStore
from gossamer.crdt.tables.model import Sources
from gossamer.crdt.tables.reading import StoredRecord
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.spelling import is_respelled, meaning, respell
from gossamer.crdt.types.elements import names_in, remove_at
from gossamer.crdt.types.list import List
from gossamer.crdt.types.objects import Map
from gossamer.crdt.types.placeholders import EMPTY
from gossamer.crdt.types.text import CHUNK, Text

Matches: TypeAlias = dict[int, int]  # from indices of one list to those of another
# Returns a key by which items are matched, such as their content or their id, or None if the item has no such key.
Trait: TypeAlias = Callable[[Value], Hashable]


class RecordCopy(NamedTuple):
    """The parts of a ``StoredRecord`` by which a client's edit finds its list items again."""

    value: Value
    item_names: dict[Keys, list[Name]]


class EditOrigin(NamedTuple):
    """The state on which a program has based its change of a record.

    For ``Table.edit``, ``stored`` is the record as the block read it, and ``sources`` has the program's object for each
    plain dict. For ``Table.save``, ``stored`` is the record as it is now, and ``current`` is the same as the model
    would write it. ``base`` is then the version that the program began with, which may be older. A client's edit is a
    save that also has a ``copy`` of that version.
    """

    stored: StoredRecord
    sources: Sources | None = None
    base: Value = None
    current: Value = None
    copy: RecordCopy | None = None


class ListAsRead(NamedTuple):
    """A list as it was stored when the program read it. ``names`` are those of its items, if it has any.

    ``sources`` and ``current`` are those of the ``EditOrigin``. ``on_replaced`` is called with the name of the items'
    first field, if an item is replaced by a new one with the same value there.
    """

    values: list[Value]
    names: list[Name] | None = None
    sources: Sources | None = None
    current: list[Value] | None = None
    on_replaced: Callable[[str], None] | None = None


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


def edit_object(handle: Any, shape: Shape, old: Value, new: Value) -> None:
    """Write the difference between ``old`` and ``new``. The only maps that come here are inside lists."""
    if is_same(old, new):
        return
    match shape.kind:
        case "map":
            _edit_item(handle, shape, old, new)
        case "list":
            edit_list(handle, shape, old, new, ListAsRead(old))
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


def _edit_item(item: Map, shape: Shape, old: dict[str, Value], new: dict[str, Value]) -> None:
    for key in old:
        if key not in new:
            item.delete(key)
    for key, value in new.items():
        if key in old and is_same(old[key], value):
            continue
        kind = shape.at(key).kind_for(value)
        store = item._shown(key)
        is_converted = store is not None and store.kind != kind
        if is_converted:
            item.delete(key)
        try:
            if key in old and is_respelled(shape.at(key), old[key], value):
                now = item.get(key, old[key] if key in shape.fields else None)
                doc = cast("DocumentWriter", item._doc)
                respell(doc, shape.at(key), old[key], value, now, partial(item.__setitem__, key, value))
            elif kind == "register":
                item[key] = value
            else:
                is_new = is_converted or shape.at(key).kind_for(old.get(key)) != kind
                edit_object(item._open(kind, key), shape.at(key), EMPTY[kind] if is_new else old[key], value)
        except InvalidValue as wrong:
            wrong.below(key)
            raise


def edit_list(handle: List, shape: Shape, old: list[Value], new: list[Value], read: ListAsRead) -> None:
    """Apply the program's edit, from ``old`` to ``new``, to the list as it is now.

    ``old`` is the model's view of ``read``, or of an earlier version.
    """
    item = shape.entries or REGISTER
    # Follow each item through the four versions: new, old, read, now.
    to_old = match_items(item, new, old, read.sources)
    if read.on_replaced is not None and _has_replaced_item(item, old, new, to_old):
        read.on_replaced(item.identity)
    to_read = _match_read(item, old, read)
    if read.current is not None and _has_unclear_conflict(item, old, new, to_old, read):
        if meaning(shape, new) == meaning(shape, read.current) and not _has_counter(item):
            return  # the same save was made before
        raise InvalidValue(
            "an item that this write changes or removes has been changed or removed since `base` was read, and the "
            "items have no `id` to tell which one it is now: read the record again, or give the items a field `id`"
        )
    if read.names is None:
        to_now = match_items(item, read.values, handle.value)
    else:
        store = handle._doc.find(handle._path, ListStore)
        to_now = _matches(read.names, [] if store is None else names_in(store), tuple)
    # Both are keyed by the index in ``new``. ``kept`` has the item's index as read, and ``places`` its index now.
    kept = {index: to_read[origin] for index, origin in sorted(to_old.items()) if origin in to_read}
    places = {index: to_now[origin] for index, origin in kept.items() if origin in to_now}
    for index, place in places.items():
        _edit_element(handle, place, item, old[to_old[index]], new[index])

    # The base of a save may be older than the list that was read. Items that others have added since must not be
    # removed, and those that others have removed must not be added again.
    is_older = read.current is not None
    known = to_read.values() if is_older else range(len(read.values))
    added = [index for index in range(len(new)) if index not in (to_old if is_older else kept)]
    if read.current is not None:
        added = [index for index in added if not _is_added_already(item, new[index], old, read.current)]
    removed = {to_now[origin] for origin in known if origin in to_now} - set(places.values())
    shifted = {place: at for at, place in enumerate(place for place in range(len(handle)) if place not in removed)}
    remove_at(handle, removed)
    places = {index: shifted[place] for index, place in places.items()}
    order = [to_old[index] for index in kept] if is_older else list(kept.values())
    if order != sorted(order):
        places = _move(handle, places)
    _insert(handle, item, new, added, places)


def _has_unclear_conflict(item: Shape, old: list[Value], new: list[Value], to_old: Matches, read: ListAsRead) -> bool:
    """Whether both a save and another write have changed or removed one item that has no id.

    Values cannot show whether such an item was edited or replaced. A merge could lose an edit, or put it on another
    item.
    """
    assert read.current is not None
    without_id = {index for index, value in enumerate(old) if item.kind_for(value) == "map" and _id(value) is None}
    if not without_id:
        return False
    left_by_save = {origin for index, origin in to_old.items() if _is_alike(item, old[origin], new[index])}
    if without_id <= left_by_save:
        return False
    to_stored = _match_stored(item, read.current, read.values)
    left_by_others = {
        origin
        for origin, at in match_items(item, old, read.current).items()
        if at in to_stored and _is_unwritten(item, old[origin], read.current[at], read.values[to_stored[at]])
    }
    have_only_removed = len(left_by_save) == len(new) and len(left_by_others) == len(read.current)
    return bool(without_id - left_by_save - left_by_others) and not have_only_removed


def _is_alike(shape: Shape, one: Value, other: Value) -> bool:
    return bool(one == other) or meaning(shape, one) == meaning(shape, other)


def _is_unwritten(shape: Shape, old: Value, current: Value, stored: Value) -> bool:
    """Whether ``current`` is still ``old``. It skips fields that are not ``stored``, whose defaults may vary."""
    if not shape.fields or any(shape.kind_for(version) != "map" for version in (old, current, stored)):
        return _is_alike(shape, old, current)
    return all(
        _is_unwritten(field, old.get(key), current.get(key), stored.get(key))
        for key, field in shape.fields.items()
        if key in stored or field.kind != "register"
    )


def _has_counter(shape: Shape) -> bool:
    return shape.kind == "counter" or (shape.kind == "map" and any(map(_has_counter, shape.fields.values())))


def _is_added_already(item: Shape, value: Value, old: list[Value], current: list[Value]) -> bool:
    """Whether an earlier save of the same edit has added this item, as when a web form is submitted twice.

    An item without an id never counts, since the program may want several equal ones.
    """
    if _id(value) is None:
        return False
    is_there = any(is_equal(item, value, other) for other in current)
    was_there = any(is_equal(item, value, other) for other in old)
    return is_there and not was_there


def _match_read(item: Shape, old: list[Value], read: ListAsRead) -> Matches:
    """Pair the items of ``old`` with those of ``read.values``. For a save, that goes through ``read.current``."""
    if read.current is None:
        return _match_stored(item, old, read.values)
    to_stored = _match_stored(item, read.current, read.values)
    return {index: to_stored[at] for index, at in match_items(item, old, read.current).items() if at in to_stored}


def match_items(item: Shape, values: list[Value], others: list[Value], sources: Sources | None = None) -> Matches:
    """Pair the items of two versions of a list. With ``sources``, the program has changed the objects of ``others``."""
    if item.kind != "map":
        return _matches(values, others, canonical)
    by_value: list[Trait] = [canonical, _id, partial(meaning, item)]
    if sources is None or item.is_frozen:
        by_value.append(_first_field(item, values, others))
    if sources is None:
        return _matches(values, others, *by_value)

    def source(value: Value) -> Hashable:
        if id(value) not in sources:
            return None
        original, _ = sources[id(value)]
        return id(original)

    # A changed item is still the same object. So another one is new, whatever its first field is.
    return _matches(values, others, source, *by_value)


def _id(value: Value) -> Hashable:
    return None if type(value) is not dict or value.get("id") is None else canonical(value["id"])


def _first_field(item: Shape, *versions: list[Value]) -> Trait:
    """Return the trait that stands in for an id. A value that several items of a version share identifies none."""
    key = partial(_field, item.identity)

    @cache
    def shared() -> set[Hashable]:
        return {value for items in versions for value, count in Counter(map(key, items)).items() if count > 1}

    return lambda value: None if key(value) in shared() else key(value)


def _has_replaced_item(item: Shape, old: list[Value], new: list[Value], to_old: Matches) -> bool:
    """Whether an added item has the first field of a removed one, so that the program may mean the same item."""
    kept = set(to_old.values())
    removed = {_field(item.identity, value) for index, value in enumerate(old) if index not in kept}
    removed.discard(None)
    return any(_field(item.identity, value) in removed for index, value in enumerate(new) if index not in to_old)


def _match_stored(item: Shape, values: list[Value], stored: list[Value]) -> Matches:
    """Pair the items of the model with the stored ones, which may lack fields or have further ones."""
    if len(values) == len(stored) and all(map(partial(_has_same_registers, item), values, stored)):
        return {index: index for index in range(len(values))}
    return _matches(
        values, stored, canonical, partial(_field, item.identity), lambda value: type(value) is dict or None
    )


def _has_same_registers(item: Shape, value: Value, stored: Value) -> bool:
    if type(value) is not dict or type(stored) is not dict:
        return is_same(value, stored)
    return all(value[key] == stored[key] for key in value.keys() & stored.keys() if item.at(key).kind == "register")


def _field(key: str, value: Value) -> Hashable:
    return canonical(value[key]) if type(value) is dict and key in value else None


def _matches(values: list[Value], others: list[Value], *traits: Trait) -> Matches:
    """Pair the values that share the first trait, and then the rest by the next trait."""
    matches: Matches = {}
    for trait in traits:
        if len(matches) == min(len(values), len(others)):
            break
        _match_in_place(values, others, trait, matches)
        free: dict[Hashable, deque[int]] = {}
        for index in sorted(set(range(len(others))) - set(matches.values())):
            free.setdefault(trait(others[index]), deque()).append(index)
        free.pop(None, None)
        for index, value in enumerate(values):
            if not free or index in matches:
                continue
            candidates = free.get(trait(value))
            if candidates:
                matches[index] = candidates.popleft()
    return matches


def _match_in_place(values: list[Value], others: list[Value], trait: Trait, matches: Matches) -> None:
    """Pair the values that have kept their place, so that it is clear which of several equal ones was changed."""
    taken = set(matches.values())
    from_start = zip(range(len(values)), range(len(others)), strict=False)
    from_end = zip(reversed(range(len(values))), reversed(range(len(others))), strict=False)
    for pairs in (from_start, from_end):
        for index, other in pairs:
            if index in matches or other in taken:
                continue
            own = trait(values[index])
            if own is not None and own == trait(others[other]):
                matches[index] = other
                taken.add(other)
            elif len(values) != len(others):
                break  # from here on they are shifted


def _edit_element(handle: List, index: int, item: Shape, old: Value, new: Value) -> None:
    if is_same(old, new):
        return
    _, name = handle._at_index(index)
    if name is None or item.kind_for(new) != "map":
        handle[index] = new
    else:
        _edit_item(handle.map(index), item, old, new)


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


def _insert(handle: List, item: Shape, new: list[Value], added: list[int], places: Matches) -> None:
    """Insert each of ``added`` before the next element of ``new`` that the list has."""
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
                _edit_item(handle.map(index), item, {}, value)
