"""Pairs the items of two versions of a list, and decides whether two edits of one list can be merged.

Without ids, two versions do not always show what was done. [1, 2] becomes [2, 3] if both items are raised, and also if
one is removed and one appended. Each such pairing is a *reading*. One edit alone gives the same list in every reading.
Two edits are merged only if each item is left alone by one of them, in all of its readings.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable
from functools import cache, partial
from itertools import pairwise
from typing import NamedTuple, TypeAlias

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.tables.model import Sources
from gossamer.crdt.tables.shape import Shape
from gossamer.crdt.tables.spelling import meaning

Matches: TypeAlias = dict[int, int]  # from indices of one list to those of another
# Returns a key by which items are matched, such as their content or their id, or None if the item has no such key.
Trait: TypeAlias = Callable[[Value], Hashable]


class _Edit(NamedTuple):
    """One of two edits of a list. Its ``readings`` lead from ``items`` to the base, and the one to apply is first."""

    items: list[Value]
    readings: list[Matches]
    left: set[int]  # the items of the base that are unchanged, and in the same place, in all readings

    @property
    def is_clear(self) -> bool:
        return all(reading == self.readings[0] for reading in self.readings)

    @property
    def only_removes(self) -> bool:
        return self.is_clear and len(self.left) == len(self.items)


def match_items(item: Shape, values: list[Value], others: list[Value], sources: Sources | None = None) -> Matches:
    """Pair the items of two versions of a list. With ``sources``, the program has changed the objects of ``others``."""
    if sources is None or item.kind != "map":
        return without_renamed(item, values, others, _readings(item, values, others)[0])

    def source(value: Value) -> Hashable:
        if id(value) not in sources:
            return None
        original, _ = sources[id(value)]
        return id(original)

    # A changed item is still the same object. So another one is new, whatever its first field is.
    first_field = [_first_field(item, values, others)] if item.is_frozen else []
    return match_by(values, others, source, canonical, id_of, partial(meaning, item), *first_field)


def match_edits(
    item: Shape, old: list[Value], new: list[Value], current: list[Value], stored: dict[int, Value]
) -> tuple[Matches, Matches] | None:
    """Pair the items of a save's ``new`` list, and those of the ``current`` one, with those of their base ``old``.

    ``stored`` has the stored forms of the current items. Returns None if the same save was made before. Raises
    ``InvalidValue`` if a merge could lose an edit, or put it on another item.
    """

    def is_left_by_others(at: int, origin: int) -> bool:
        return at in stored and _is_unwritten(item, old[origin], current[at], stored[at])

    if len(current) == len(old) and all(is_left_by_others(at, at) for at in range(len(old))):
        return match_items(item, new, old), _by_position(current, old)
    ours = _edit(item, old, new, lambda index, origin: _is_alike(item, old[origin], new[index]))
    theirs = _edit(item, old, current, is_left_by_others)
    if _are_independent(old, ours, theirs):
        return ours.readings[0], theirs.readings[0]
    # If each has added or removed one of several equal items, the two may have meant different ones.
    is_repeated = meaning(item, new) == meaning(item, current) and (ours.is_clear or len(new) == len(old))
    if is_repeated and not _has_counter(item):
        return None
    if _are_tags(old, new, current):
        return match_by(new, old, canonical), match_by(current, old, canonical)
    raise InvalidValue(
        "another write has changed this list since `base` was read, perhaps in the same items, which have no `id` to "
        "tell them apart: read the record again, or use a dict, a set, or items with a field `id`"
    )


def _edit(item: Shape, old: list[Value], items: list[Value], is_left: Callable[[int, int], bool]) -> _Edit:
    readings = _readings(item, items, old)
    if len(items) == len(old):
        # Written in place, it keeps its order with the items that the other edit has changed or appended.
        readings.sort(key=_by_position(items, old).__ne__)
    agreed = set.intersection(*(set(reading.items()) for reading in readings))
    return _Edit(items, readings, {origin for index, origin in agreed if is_left(index, origin)})


def _are_independent(old: list[Value], ours: _Edit, theirs: _Edit) -> bool:
    without_id = {index for index, value in enumerate(old) if id_of(value) is None}
    if not without_id or (ours.only_removes and theirs.only_removes):
        return True
    for one, other in ((ours, theirs), (theirs, ours)):
        # The place of an inserted item depends on which of the other list's items its neighbours are.
        if _has_insertion(one.readings[0]) and not other.is_clear:
            return False
    return without_id <= ours.left | theirs.left


def _has_insertion(reading: Matches) -> bool:
    """Whether an item was added before one that was kept."""
    return max(reading, default=-1) >= len(reading)


def _are_tags(old: list[Value], *edited: list[Value]) -> bool:
    """Whether the versions hold distinct strings, unless both edits look like assignments to the slots of a rota."""
    if not _are_distinct(str, old, *edited):
        return False
    return not all(len(items) == len(old) and _has_insertion(match_by(items, old, canonical)) for items in edited)


def _are_distinct(cls: type, *versions: list[Value]) -> bool:
    return all(all(type(value) is cls for value in items) and len(set(items)) == len(items) for items in versions)


def _readings(item: Shape, values: list[Value], old: list[Value]) -> list[Matches]:
    """Return the reasonable readings of the edit from ``old`` to ``values``. The most likely one is first."""
    by_position = _by_position(values, old)
    if values[: len(old)] == old:
        return [by_position]
    name = _naming_field(item, values, old)
    traits: list[Trait] = [canonical]
    if item.kind == "map":
        traits += [id_of, partial(meaning, item), partial(field_of, name), _first_field(item, values, old)]
    forwards = match_by(values, old, *traits)
    # Of several equal items, the first may have been removed or added as well as the last.
    backwards = match_by(values[::-1], old[::-1], *traits)
    by_value = [forwards, {len(values) - 1 - index: len(old) - 1 - origin for index, origin in backwards.items()}]
    if item.kind == "map" and any(id_of(value) is not None for value in (*values, *old)):
        return by_value
    if name is not None:
        # An item with a new name stands in for the one whose place it has taken, so that its neighbours keep theirs.
        free = by_position.keys() - forwards.keys() - set(forwards.values()) if len(values) == len(old) else ()
        return [forwards | {index: index for index in sorted(free)}]

    extra_steps = _steps(item, values, old, by_position) - _steps(item, values, old, forwards)
    if extra_steps < 0 and len(values) == len(old):
        return [by_position]
    if extra_steps < 0 and len(values) > len(old):
        return [by_position, *by_value]
    if extra_steps > 0 and len(values) != len(old):
        return by_value
    # An edit in place merges best with those of other nodes, unless the values themselves identify the items.
    are_keys = _are_distinct(str, values, old) or _are_distinct(int, values, old)
    is_in_place = len(values) == len(old) and not are_keys and (extra_steps == 0 or item.kind != "map")
    return [by_position, *by_value] if is_in_place else [*by_value, by_position]


def _by_position(values: list[Value], others: list[Value]) -> Matches:
    return {index: index for index in range(min(len(values), len(others)))}


def _steps(item: Shape, values: list[Value], old: list[Value], reading: Matches) -> int:
    """Count the additions, removals and changes of a reading. A move is a removal and an addition."""
    changes = sum(_change_steps(item, old[origin], values[index]) for index, origin in reading.items())
    moves = sum(reading[index] > reading[following] for index, following in pairwise(sorted(reading)))
    return len(values) + len(old) - 2 * len(reading) + changes + 2 * moves


def _change_steps(item: Shape, old: Value, new: Value) -> int:
    """An item that differs in several fields may as well have been removed, and another one added."""
    if _is_alike(item, old, new):
        return 0
    if item.kind_for(old) == item.kind_for(new) == "map":
        return min(2, sum(not _is_alike(item.at(key), old.get(key), new.get(key)) for key in old | new))
    return 1


def _naming_field(item: Shape, *versions: list[Value]) -> str | None:
    """Return the first field in which the items of each version have distinct strings."""
    for key, field in item.fields.items():
        columns = ([value.get(key) if type(value) is dict else None for value in items] for items in versions)
        if field.kind == "register" and field.cls is None and _are_distinct(str, *columns):
            return key
    return None


def without_renamed(item: Shape, values: list[Value], old: list[Value], reading: Matches) -> Matches:
    """Unpair the items that may be new ones in the place of others, so that they get no edit of an offline node."""
    name = _naming_field(item, values, old)
    if name is None:
        return reading
    traits = (id_of, partial(field_of, name), _first_field(item, values, old))
    return {
        index: origin
        for index, origin in reading.items()
        if any(trait(values[index]) == trait(old[origin]) is not None for trait in traits)
    }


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


def id_of(value: Value) -> Hashable:
    return None if type(value) is not dict or value.get("id") is None else canonical(value["id"])


def _first_field(item: Shape, *versions: list[Value]) -> Trait:
    """Return the trait that stands in for an id. A value that several items of a version share identifies none."""
    key = partial(field_of, item.identity)

    @cache
    def shared() -> set[Hashable]:
        return {value for items in versions for value, count in Counter(map(key, items)).items() if count > 1}

    return lambda value: None if key(value) in shared() else key(value)


def field_of(key: str | None, value: Value) -> Hashable:
    return canonical(value[key]) if type(value) is dict and key in value else None


def match_by(values: list[Value], others: list[Value], *traits: Trait) -> Matches:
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
