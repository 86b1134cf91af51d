"""The three-way merge of ``save``: of a ``base``, the program's version ``ours``, and the current one, ``theirs``.

Lists are merged like lines by diff3 (Khanna, Kunal, Pierce 2007). Each version is aligned with the base. A change of
an item that the other version has left alone is taken, an identical change counts once, and different changes conflict.
Where a version does not show what became of an item, that item is *unclear*, and the other must have left it alone.
"""

import heapq
from bisect import bisect
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cmp_to_key, partial
from itertools import accumulate, combinations
from operator import itemgetter
from typing import NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, canonical
from gossamer.crdt.tables.matching import (
    Matches,
    Trait,
    are_distinct,
    field_of,
    id_of,
    is_alike,
    likeliest_matches,
    match_items,
    naming_field,
)
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER, Shape
from gossamer.crdt.tables.spelling import meaning

_CONFLICT = (
    "another write has changed this list since `base` was read, and the two changes may overlap: read the record "
    "again, or use a dict, a set, or items with a field `id`"
)

type _Bounds = tuple[int, int]  # the items of the base before and after a run of items. -1 is the start


class _Edit(NamedTuple):
    """A version of a list. ``kept`` has the index in ``items`` for each index in the base, unless it was removed."""

    items: list[Value]
    kept: Matches
    unclear: set[int]
    # Items that are known only by their value, and have another index in a list of the same length. They may as well
    # be slots that were assigned each other's values.
    shifted: set[int]


class _Merged(NamedTuple):
    """An item of the result, with its index in each version that has it."""

    value: Value
    base: int | None = None
    ours: int | None = None
    theirs: int | None = None


def rebased_list(
    shape: Shape, base: list[Value], ours: list[Value], current: list[Value], stored: dict[int, Value]
) -> tuple[list[Value], list[Value], Matches]:
    """Turn a save into an edit of the ``current`` list. ``stored`` has the stored forms of its items.

    Returns an old list with one item for each current one, a new list, and the matches from the new to the old. Raises
    ``InvalidValue`` if the two edits conflict.
    """
    item = shape.entries or REGISTER

    def is_left(at: int, origin: int) -> bool:
        return at in stored and _is_unwritten(item, base[origin], current[at], stored[at])

    if len(current) == len(base) and all(is_left(at, at) for at in range(len(base))):
        return base, ours, match_items(item, ours, base)
    theirs = list(current)
    if item.fields:
        for at, origin in likeliest_matches(item, current, base).items():
            if is_left(at, origin):
                theirs[at] = base[origin]
    merged = _merged_items(shape.item or REGISTER, base, ours, theirs)
    old, new = theirs, [entry.value for entry in merged]
    for index, entry in enumerate(merged):
        if item.kind == "map" and entry.base is not None and entry.ours is not None and entry.theirs is not None:
            # Only our difference is written to the item, so its counters and texts merge in their own ways.
            old[entry.theirs], new[index] = base[entry.base], ours[entry.ours]
    return old, new, {index: entry.theirs for index, entry in enumerate(merged) if entry.theirs is not None}


def _is_unwritten(shape: Shape, old: Value, current: Value, stored: Value) -> bool:
    """Whether ``current`` is still ``old``. It skips fields that are not ``stored``, whose defaults may vary."""
    if not shape.fields or any(shape.kind_for(version) != "map" for version in (old, current, stored)):
        return is_alike(shape, old, current)
    return all(
        _is_unwritten(field, old.get(key), current.get(key), stored.get(key))
        for key, field in shape.fields.items()
        if key in stored or field.kind != "register"
    )


def merged_value(shape: Shape, base: Value, ours: Value, theirs: Value, *, is_identified: bool = True) -> Value:
    """Merge three plain values, of which any may be ``ABSENT``. Raises ``InvalidValue`` if they conflict.

    If both have changed a single value, ours wins, provided that it ``is_identified``: by keys and ids, not by a place.
    """
    if is_alike(shape, base, theirs) or shape.kind in ("counter", "text"):
        return ours
    if is_alike(shape, base, ours) or is_alike(shape, ours, theirs):
        return theirs
    container = {"map": dict, "list": list, "set": list}.get(shape.declared_kind)
    if container is None or type(ours) is not container or container not in (type(base), type(theirs)):
        if not is_identified:
            raise InvalidValue(_CONFLICT)
        return ours
    if type(theirs) is not container:
        raise InvalidValue(_CONFLICT)  # writing ours would bring back what they have removed
    if type(base) is not container:
        base = container()
    if shape.declared_kind == "list":
        return [entry.value for entry in _merged_items(shape.item or REGISTER, base, ours, theirs)]
    if shape.declared_kind == "set":
        before, own, other = ({canonical(element): element for element in one} for one in (base, ours, theirs))
        return [element for raw, element in (other | own).items() if raw not in before or (raw in own and raw in other)]
    entries = {}
    for key in theirs | ours | base:
        versions = (version.get(key, ABSENT) for version in (base, ours, theirs))
        entries[key] = merged_value(shape.at(key), *versions, is_identified=is_identified)
    return {key: entry for key, entry in entries.items() if entry is not ABSENT}


def _merged_items(item: Shape, base: list[Value], ours: list[Value], theirs: list[Value]) -> list[_Merged]:
    name = naming_field(item, base, ours, theirs)
    versions = (ours, theirs)
    has_ids = any(id_of(value) is not None for items in (base, *versions) for value in items)
    are_slots = not has_ids and all(len(items) == len(base) or items[: len(base)] == base for items in versions)
    if are_slots:
        with suppress(InvalidValue):
            return _combined(item, name, base, *(_by_position(item, base, items) for items in versions))
    edits = [_by_content(item, name, base, items) for items in versions]
    # Slots that conflict may be a collection after all, if both have only taken items out and appended others.
    if are_slots and name is None and not all(_only_removes_and_appends(edit) for edit in edits):
        raise InvalidValue(_CONFLICT)
    try:
        return _combined(item, name, base, *edits)
    except InvalidValue:
        # The same form was sent twice. But of several equal items, each may have added or removed another one.
        is_same = len(ours) == len(theirs) and all(map(partial(is_alike, item), ours, theirs))
        if is_same and _are_unique(item, base) and _are_unique(item, ours) and not _has_counter(item):
            return [_Merged(value, theirs=at) for at, value in enumerate(theirs)]
        raise


def _are_unique(item: Shape, values: list[Value]) -> bool:
    return len({meaning(item, value) for value in values}) == len(values)


def _only_removes_and_appends(edit: _Edit) -> bool:
    return [index for _, index in sorted(edit.kept.items())] == list(range(len(edit.kept)))


def _has_counter(shape: Shape) -> bool:
    return shape.kind == "counter" or (shape.kind == "map" and any(map(_has_counter, shape.fields.values())))


def _by_position(item: Shape, base: list[Value], items: list[Value]) -> _Edit:
    edit = _Edit(items, {}, set(), set())
    _align(item, base, edit, range(len(base)), range(len(base)))
    return edit


def _by_content(item: Shape, name: str | None, base: list[Value], items: list[Value]) -> _Edit:
    """Pair the items whose id, name or value is unique, as patience diff does, and then the runs between them."""
    edit = _Edit(items, {}, set(), set())
    traits: list[Trait] = [id_of, partial(field_of, name), partial(meaning, item)]
    ids = set(map(id_of, base)) ^ set(map(id_of, items))
    ids.discard(None)
    # An item with an id that only one version has was added or removed, whatever it resembles.
    origins = [origin for origin, value in enumerate(base) if id_of(value) not in ids]
    indices = [index for index, value in enumerate(items) if id_of(value) not in ids]
    for trait in traits:
        taken = set(edit.kept.values())
        old = _unique(trait, base, [origin for origin in origins if origin not in edit.kept])
        new = _unique(trait, items, [index for index in indices if index not in taken])
        pairs = {origin: new[key] for key, origin in old.items() if key in new}
        edit.kept.update(pairs)
    if len(items) == len(base):
        edit.shifted.update(origin for origin, index in pairs.items() if origin != index)
    if name is None and not (_are_unique(item, base) and _are_unique(item, items)):
        # Where values repeat, one that seems to have moved may be another with the same value.
        order = sorted(pairs, key=pairs.__getitem__)
        edit.unclear.update(origin for origin, unmoved in zip(order, sorted(pairs), strict=True) if origin != unmoved)

    added = list(_runs(indices, {index: origin for origin, index in edit.kept.items()}, len(base)))
    by_start = {start: run for (start, _), run in added}
    by_end = {end: start for (start, end), _ in added}  # the same run, unless items were moved
    for (start, end), removed in list(_runs(origins, {origin: origin for origin in edit.kept}, len(base))):
        run = by_start.pop(start if start in by_start else by_end.get(end, start), [])
        if run:
            _align(item, base, edit, removed, run)
    return edit


def _unique(trait: Trait, values: list[Value], indices: list[int]) -> dict[object, int]:
    keys = [trait(values[index]) for index in indices]
    counts = Counter(keys)
    return {key: index for key, index in zip(keys, indices, strict=True) if key is not None and counts[key] == 1}


def _runs(indices: Sequence[int], origins: Matches, end: int) -> Iterator[tuple[_Bounds, list[int]]]:
    """Yield each run of ``indices`` that have no origin in the base, with the origins of its neighbours."""
    start = -1
    run: list[int] = []
    for index in indices:
        if index not in origins:
            run.append(index)
            continue
        if run:
            yield (start, origins[index]), run
        start, run = origins[index], []
    if run:
        yield (start, end), run


def _align(item: Shape, base: list[Value], edit: _Edit, origins: Sequence[int], indices: Sequence[int]) -> None:
    """Pair a run of the base with the run of ``edit`` that has taken its place."""
    old = [meaning(item, base[origin]) for origin in origins]
    new = [meaning(item, edit.items[index]) for index in indices]
    is_append = origins[-1:] == [len(base) - 1] and new[: len(old)] == old
    if len(old) == len(new) or is_append:
        edit.kept.update(zip(origins, indices, strict=False))
        changed = [at for at in range(len(old)) if old[at] != new[at]]
        moved = {old[at] for at in changed} & {new[at] for at in changed}
        edit.unclear.update(origins[at] for at in changed if old[at] in moved or new[at] in moved)
        return
    shorter = min(len(old), len(new))
    head = next((at for at in range(shorter) if old[at] != new[at]), shorter)
    tail = next((at for at in range(shorter) if old[~at] != new[~at]), shorter)
    edit.kept.update((origins[at], indices[at]) for at in range(head))
    edit.kept.update((origins[~at], indices[~at]) for at in range(min(tail, shorter - head)))
    if head + tail < shorter:  # items were changed as well
        edit.unclear.update(origins)
    elif head + tail > shorter:  # any of several equal items may be the one that was added or removed
        edit.unclear.update(origins[shorter - tail : len(old) - shorter + head])


def _combined(item: Shape, name: str | None, base: list[Value], ours: _Edit, theirs: _Edit) -> list[_Merged]:
    for one, other in ((ours, theirs), (theirs, ours)):
        _require_no_overlap(item, base, one, other)
    kept = _merged_order(ours.kept, theirs.kept)
    own, others = _additions(base, ours, kept), _additions(base, theirs, kept)

    # An addition that both have made counts once if it is a tag or has an id. Other equal items may both be wanted.
    are_tags = are_distinct(str, base, ours.items, theirs.items)
    added = {meaning(item, theirs.items[index]) for gap in others.values() for _, index in gap}

    def is_repeated(value: Value) -> bool:
        return (are_tags or id_of(value) is not None) and meaning(item, value) in added

    merged = []
    for gap in range(len(kept) + 1):
        first = [(bounds, _Merged(theirs.items[index], theirs=index)) for bounds, index in others[gap]]
        second = [(bounds, _Merged(ours.items[index], ours=index)) for bounds, index in own[gap]]
        second = [(bounds, entry) for bounds, entry in second if not is_repeated(entry.value)]
        merged += [entry for _, entry in heapq.merge(first, second, key=itemgetter(0))]
        for origin in kept[gap : gap + 1]:
            index, at = ours.kept[origin], theirs.kept[origin]
            value = _merged_item(item, name, base[origin], ours.items[index], theirs.items[at])
            merged.append(_Merged(value, origin, index, at))
    if are_tags and not are_distinct(str, [entry.value for entry in merged]):
        raise InvalidValue(_CONFLICT)  # it would be right for slots, and wrong for tags
    return merged


def _require_no_overlap(item: Shape, base: list[Value], one: _Edit, other: _Edit) -> None:
    """Raise unless ``other`` has left alone the items without an id that ``one`` has removed or made unclear."""
    order = [index for _, index in sorted(other.kept.items())]
    is_reordered = order != sorted(order)
    for origin, old in enumerate(base):
        own, others = (edit.items[edit.kept[origin]] if origin in edit.kept else ABSENT for edit in (one, other))
        is_changed = origin in other.unclear or (others is not ABSENT and not is_alike(item, old, others))
        if origin in one.unclear:
            is_same_change = own is not ABSENT and not is_alike(item, old, own) and is_alike(item, own, others)
            overlaps = (is_changed or others is ABSENT or is_reordered) and not is_same_change
        elif origin in one.shifted:
            overlaps = is_changed or (others is ABSENT and type(old) in (dict, list))
        else:
            overlaps = is_changed and own is ABSENT and id_of(old) is None
        if overlaps:
            raise InvalidValue(_CONFLICT)
    for (start, end), _ in _added_runs(base, other):
        if end < len(base) and not one.unclear.isdisjoint((start, end)):
            raise InvalidValue(_CONFLICT)


def _merged_item(item: Shape, name: str | None, base: Value, ours: Value, theirs: Value) -> Value:
    is_identified = id_of(base) is not None
    are_different = not any(is_alike(item, *pair) for pair in combinations((base, ours, theirs), 2))
    is_renamed = len({field_of(name or item.identity, version) for version in (base, ours, theirs)}) > 1
    if are_different and is_renamed and not is_identified:
        raise InvalidValue(_CONFLICT)  # it may be another item in the same place
    return merged_value(item, base, ours, theirs, is_identified=is_identified)


def _merged_order(ours: Matches, theirs: Matches) -> list[int]:
    """Order the items that both have kept. Two of them swap places if either edit has swapped them."""
    base = sorted(ours.keys() & theirs.keys())

    def compare(one: int, other: int) -> int:
        is_swapped = (ours[one] < ours[other]) != (one < other) or (theirs[one] < theirs[other]) != (one < other)
        return other - one if is_swapped else one - other

    merged = sorted(base, key=cmp_to_key(compare))
    # Moves can contradict each other. They do not if the result has all swaps of both edits, and no others.
    orders = [sorted(base, key=edit.__getitem__) for edit in (ours, theirs)]
    swaps = _swaps(base, merged)
    has_all = all(_swaps(base, order) + _swaps(order, merged) == swaps for order in orders)
    if not has_all or 2 * swaps != sum(_swaps(*pair) for pair in combinations((base, *orders), 2)):
        raise InvalidValue(_CONFLICT)
    return merged


def _swaps(one: list[int], other: list[int]) -> int:
    """Count the pairs that two orders of the same items have the other way round (the Kendall tau distance)."""
    places = {origin: place for place, origin in enumerate(other)}
    seen: list[int] = []
    swaps = 0
    for origin in one:
        at = bisect(seen, places[origin])
        swaps += len(seen) - at
        seen.insert(at, places[origin])
    return swaps


def _added_runs(base: list[Value], edit: _Edit) -> Iterator[tuple[_Bounds, list[int]]]:
    return _runs(range(len(edit.items)), {index: origin for origin, index in edit.kept.items()}, len(base))


def _additions(base: list[Value], edit: _Edit, kept: list[int]) -> dict[int, list[tuple[_Bounds, int]]]:
    """Return the indices of the items that ``edit`` has added, by the number of ``kept`` items that precede them."""
    neighbours = sorted((edit.kept[origin], place) for place, origin in enumerate(kept))
    places = [place for _, place in neighbours]
    highest = [-1, *accumulate(places, max)]
    gaps: dict[int, list[tuple[_Bounds, int]]] = defaultdict(list)
    for bounds, run in _added_runs(base, edit):
        gap = bisect(neighbours, (run[0],))
        if highest[gap] >= gap:
            # The other edit has moved an item across the run. It stays beside the neighbour that has moved less.
            after, before = places[gap - 1] + 1, places[gap]
            gap = after if abs(after - gap) < abs(before - gap) else before
        gaps[gap] += [(bounds, index) for index in run]
    return gaps
