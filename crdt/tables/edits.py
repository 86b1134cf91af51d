"""Writes the difference between two plain values to a list, set, text or counter. What others wrote stays."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Hashable
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple, TypeAlias

from crdt.core.errors import InvalidValue
from crdt.core.path import Name
from crdt.core.value import Value, canonical
from crdt.sequence.nested import ListStore
from crdt.tables.model import Sources
from crdt.tables.shape import REGISTER, Shape
from crdt.types.elements import names_in, remove_at
from crdt.types.list import List
from crdt.types.objects import Map
from crdt.types.placeholders import EMPTY

Matches: TypeAlias = dict[int, int]  # from indices of one list to those of another
Trait: TypeAlias = Callable[[Value], Hashable]  # None: the value has no such trait


class Read(NamedTuple):
    """A list as it was stored when the program read it. ``names`` are those of its items, if it has any."""

    values: list[Value]
    names: list[Name] | None = None


def is_same(one: Value, other: Value) -> bool:
    """Whether two plain values are equal, where 1, 1.0 and True differ."""
    if one != other or type(one) is not type(other):
        return False
    return type(one) not in (list, dict) or canonical(one) == canonical(other)


def edit_object(handle: Any, shape: Shape, old: Value, new: Value) -> None:
    """A map is an item of a list here, or is inside one."""
    if is_same(old, new):
        return
    match shape.kind:
        case "map":
            _edit_item(handle, shape, old, new)
        case "list":
            edit_list(handle, shape, old, new, Read(old), {})
        case "set":
            _edit_set(handle, old, new)
        case "text":
            handle.edit(new, old)
        case "counter":
            handle += new - old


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
            if kind == "register":
                item[key] = value
            else:
                is_new = is_converted or shape.at(key).kind_for(old.get(key)) != kind
                edit_object(item._open(kind, key), shape.at(key), EMPTY[kind] if is_new else old[key], value)
        except InvalidValue as wrong:
            wrong.below(key)
            raise


def edit_list(handle: List, shape: Shape, old: list[Value], new: list[Value], read: Read, sources: Sources) -> None:
    """The model has made ``old`` of ``read``, and the program has made ``new`` of that."""
    item = shape.entries or REGISTER

    def source(value: Value) -> Hashable:
        return id(sources[id(value)][0]) if id(value) in sources else None

    def identity(value: Value) -> Hashable:
        return canonical(value[item.identity]) if type(value) is dict and item.identity in value else None

    to_old = _matches(new, old, source, canonical, identity)
    to_read = _matches(old, read.values, canonical, identity, lambda value: type(value) is dict or None)
    if read.names is None:
        to_now = _matches(read.values, handle.value, canonical, identity)
    else:
        store = handle._doc.find(handle._path, ListStore)
        to_now = _matches(read.names, [] if store is None else names_in(store), tuple)
    kept = {index: to_read[origin] for index, origin in sorted(to_old.items()) if origin in to_read}
    places = {index: to_now[origin] for index, origin in kept.items() if origin in to_now}
    for index, place in places.items():
        _edit_element(handle, place, item, old[to_old[index]], new[index])

    removed = set(to_now.values()) - set(places.values())
    shifted = {place: at for at, place in enumerate(place for place in range(len(handle)) if place not in removed)}
    remove_at(handle, removed)
    places = {index: shifted[place] for index, place in places.items()}
    if list(kept.values()) != sorted(kept.values()):
        places = _move(handle, places)
    _insert(handle, item, new, [index for index in range(len(new)) if index not in kept], places)


def _matches(values: list[Value], others: list[Value], *traits: Trait) -> Matches:
    """Pair the values that share the first trait, and then the rest by the next trait."""
    matches: Matches = {}
    for trait in traits:
        _match_in_place(values, others, trait, matches)
        free: dict[Hashable, deque[int]] = {}
        for index in sorted(set(range(len(others))) - set(matches.values())):
            free.setdefault(trait(others[index]), deque()).append(index)
        free.pop(None, None)
        for index, value in enumerate(values):
            if free and index not in matches and (candidates := free.get(trait(value))):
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
            if (own := trait(values[index])) is not None and own == trait(others[other]):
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


def _insert(handle: List, item: Shape, new: list[Value], added: list[int], places: Matches) -> None:
    """Insert each of ``added`` before the next element of ``new`` that the list has."""
    following = len(handle)
    targets = {}
    for index in reversed(range(len(new))):
        targets[index] = following = places.get(index, following)
    runs = [(place, [new[index] for index in run]) for place, run in groupby(added, targets.__getitem__)]
    for place, values in sorted(runs, key=itemgetter(0), reverse=True):
        handle[place:place] = [Map if item.kind_for(value) == "map" else value for value in values]
        for index, value in enumerate(values, place):
            if item.kind_for(value) == "map":
                _edit_item(handle.map(index), item, {}, value)
