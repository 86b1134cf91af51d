"""Pairs the items of two versions of a list, so that a write changes only those that differ.

Without ids, two versions do not always show what was done. [1, 2] becomes [2, 3] if both items are raised, and also if
one is removed and one appended. Each such pairing is a *reading*. One edit alone gives the same list in every reading,
so the likeliest one will do. Two edits of one list need more care: see ``merging``.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from functools import cache, partial
from itertools import pairwise

from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.tables.model import Sources
from gossamer.crdt.tables.shape import Shape
from gossamer.crdt.tables.spelling import meaning

type Matches = dict[int, int]  # from indices of one list to those of another
# Returns a key by which items are matched, such as their content or their id, or None if the item has no such key.
type Trait = Callable[[Value], Hashable]


def match_items(item: Shape, values: list[Value], others: list[Value], sources: Sources | None = None) -> Matches:
    """Pair the items of two versions of a list. With ``sources``, the program has changed the objects of ``others``."""
    # A changed ``frozendict`` is another object, and has no first field, so only its content can identify it.
    if sources is None or item.kind != "map" or (item.is_frozen and not item.fields):
        return without_renamed(item, values, others, likeliest_matches(item, values, others))

    def source(value: Value) -> Hashable:
        if id(value) not in sources:
            return None
        original, _ = sources[id(value)]
        return id(original)

    # A changed item is still the same object. So another one is new, whatever its first field is.
    first_field = [_first_field(item, values, others)] if item.is_frozen else []
    return match_by(values, others, source, canonical, id_of, partial(meaning, item), *first_field)


def are_distinct(cls: type, *versions: list[Value]) -> bool:
    return all(all(type(value) is cls for value in items) and len(set(items)) == len(items) for items in versions)


def likeliest_matches(item: Shape, values: list[Value], old: list[Value]) -> Matches:
    """Return the likeliest reading of the edit from ``old`` to ``values``."""
    by_position = _by_position(values, old)
    if values[: len(old)] == old:
        return by_position
    name = naming_field(item, values, old)
    traits: list[Trait] = [canonical]
    if item.kind == "map":
        traits += [id_of, partial(meaning, item), partial(field_of, name), _first_field(item, values, old)]
    by_value = match_by(values, old, *traits)
    if item.kind == "map" and any(id_of(value) is not None for value in (*values, *old)):
        return by_value
    if name is not None:
        # An item with a new name stands in for the one whose place it has taken, so that its neighbours keep theirs.
        free = by_position.keys() - by_value.keys() - set(by_value.values()) if len(values) == len(old) else ()
        return by_value | {index: index for index in sorted(free)}

    extra_steps = _steps(item, values, old, by_position) - _steps(item, values, old, by_value)
    if extra_steps < 0 and len(values) >= len(old):
        return by_position
    # An edit in place merges best with those of other nodes, unless the values themselves identify the items.
    are_keys = are_distinct(str, values, old) or are_distinct(int, values, old)
    is_in_place = len(values) == len(old) and not are_keys and (extra_steps == 0 or item.kind != "map")
    return by_position if is_in_place else by_value


def _by_position(values: list[Value], others: list[Value]) -> Matches:
    return {index: index for index in range(min(len(values), len(others)))}


def _steps(item: Shape, values: list[Value], old: list[Value], reading: Matches) -> int:
    """Count the additions, removals and changes of a reading. A move is a removal and an addition."""
    changes = sum(_change_steps(item, old[origin], values[index]) for index, origin in reading.items())
    moves = sum(reading[index] > reading[following] for index, following in pairwise(sorted(reading)))
    return len(values) + len(old) - 2 * len(reading) + changes + 2 * moves


def _change_steps(item: Shape, old: Value, new: Value) -> int:
    """An item that differs in several fields may as well have been removed, and another one added."""
    if is_alike(item, old, new):
        return 0
    if item.kind_for(old) == item.kind_for(new) == "map":
        return min(2, sum(not is_alike(item.at(key), old.get(key), new.get(key)) for key in old | new))
    return 1


def naming_field(item: Shape, *versions: list[Value]) -> str | None:
    """Return the first field in which the items of each version have distinct strings."""
    for key, field in item.fields.items():
        columns = ([value.get(key) if type(value) is dict else None for value in items] for items in versions)
        if field.kind == "register" and field.cls is None and are_distinct(str, *columns):
            return key
    return None


def without_renamed(item: Shape, values: list[Value], old: list[Value], reading: Matches) -> Matches:
    """Unpair the items that may be new ones in the place of others, so that they get no edit of an offline node."""
    name = naming_field(item, values, old)
    if name is None:
        return reading
    traits = (id_of, partial(field_of, name), _first_field(item, values, old))
    return {
        index: origin
        for index, origin in reading.items()
        if any(trait(values[index]) == trait(old[origin]) is not None for trait in traits)
    }


def is_alike(shape: Shape, one: Value, other: Value) -> bool:
    return bool(one == other) or meaning(shape, one) == meaning(shape, other)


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
