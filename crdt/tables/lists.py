"""Writes the difference between two plain lists to a shared one, as insertions, removals, moves and edits."""

from __future__ import annotations

from collections import deque
from itertools import groupby, islice
from operator import itemgetter

from crdt.core.value import Value, canonical
from crdt.types.elements import remove_at
from crdt.types.list import List
from crdt.types.objects import Map

CANDIDATES_MAX = 16  # that a changed element is compared with, so that a long list takes linear time


def is_same(one: Value, other: Value) -> bool:
    """Whether two plain values are equal, where 1, 1.0 and True differ."""
    if one != other or type(one) is not type(other):
        return False
    return type(one) not in (list, dict) or canonical(one) == canonical(other)


def edit_list(handle: List, old: list[Value], new: list[Value]) -> None:
    """What was written to the list since it showed ``old`` stays."""
    now = handle.value
    origins = _matches(new, old)  # from an index of `new` to one of `old`
    current = _matches(old, now)  # from an index of `old` to one of `now`
    removed = set(current.values()) - {current.get(index) for index in origins.values()}
    for index, origin in origins.items():
        if origin in current and not is_same(old[origin], new[index]):
            _edit_element(handle, current[origin], old[origin], new[index])
    remove_at(handle, removed)
    remaining = {index: place for place, index in enumerate(at for at in range(len(now)) if at not in removed)}
    places = {index: remaining[current[origin]] for index, origin in sorted(origins.items()) if origin in current}
    if [origins[index] for index in places] != sorted(origins[index] for index in places):
        places = _move(handle, places)
    _insert(handle, new, [index for index in range(len(new)) if index not in origins], places)


def _matches(values: list[Value], others: list[Value]) -> dict[int, int]:
    """For the index of each value, that of its counterpart: an equal one, or else a dict that is mostly equal."""
    free: dict[bytes, deque[int]] = {}
    for index, other in enumerate(others):
        free.setdefault(canonical(other), deque()).append(index)
    matches = {index: equal.popleft() for index, value in enumerate(values) if (equal := free.get(canonical(value)))}
    left = deque(sorted(index for indices in free.values() for index in indices))
    for index, value in enumerate(values):
        if index not in matches and left:
            likeness = {at: _likeness(value, others[at]) for at in islice(left, CANDIDATES_MAX)}
            best = max(likeness, key=likeness.__getitem__)
            if likeness[best] >= 0.5:
                matches[index] = best
                left.remove(best)
    return matches


def _likeness(one: Value, other: Value) -> float:
    """The share of their common fields that are equal. Two versions of a model have different fields."""
    if type(one) is not dict or type(other) is not dict:
        return float(one == other)
    common = one.keys() & other.keys()
    return sum(one[key] == other[key] for key in common) / len(common) if common else 0.0


def _edit_element(handle: List, index: int, old: Value, new: Value) -> None:
    _, name = handle._at_index(index)
    if name is None or type(new) is not dict:
        handle[index] = new
        return
    element = handle.map(index)
    for key in [*old, *(key for key in new if key not in old)]:
        if key not in old or key not in new or not is_same(old[key], new[key]):
            element.delete(key)  # it may be an object of another type
            if key in new:
                element[key] = new[key]


def _move(handle: List, places: dict[int, int]) -> dict[int, int]:
    """Bring the elements at ``places`` into the order of its keys, and return where they are then."""
    order = list(range(len(handle)))
    moved = dict(zip(places, sorted(places.values()), strict=True))
    for index, place in places.items():
        order[moved[index]] = place
    handle._arrange(order)
    return moved


def _insert(handle: List, new: list[Value], added: list[int], places: dict[int, int]) -> None:
    """Insert each of ``added`` before the next element of ``new`` that the list has."""
    following = len(handle)
    targets = {}
    for index in reversed(range(len(new))):
        targets[index] = following = places.get(index, following)
    runs = [(place, [new[index] for index in run]) for place, run in groupby(added, targets.__getitem__)]
    for place, values in sorted(runs, key=itemgetter(0), reverse=True):
        handle[place:place] = [Map if type(value) is dict else value for value in values]
        for index, value in enumerate(values, place):
            if type(value) is dict:
                handle.map(index).update(value)
