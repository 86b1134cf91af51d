"""Limits the undoing of a change to the values that no later change has written."""

from __future__ import annotations

from crdt.core.value import Value
from crdt.tables.edits import is_same, match_items
from crdt.tables.reading import ABSENT
from crdt.tables.shape import REGISTER, Shape


def undone(shape: Shape, before: Value, after: Value, now: Value) -> Value:
    """``after``, with the values of ``before`` wherever ``now`` still has those of ``after``.

    The difference between ``after`` and the result is what a revert writes. Any of the values may be ``ABSENT``.

    It compares values, not timestamps. So after the revert of a later change, an earlier one can be reverted too.
    """
    if is_same(before, after):
        return after
    kinds = {shape.kind_for(value) for value in (before, after, now)}
    if kinds == {"map"}:
        entries = {
            key: undone(shape.at(key), before.get(key, ABSENT), after.get(key, ABSENT), now.get(key, ABSENT))
            for key in before | after
        }
        return {key: entry for key, entry in entries.items() if entry is not ABSENT}
    if kinds == {"list"}:
        return _undone_items(shape.entries or REGISTER, before, after, now)
    if len(kinds) == 1 and kinds != {"register"}:
        return before  # the differences of sets, texts and counters merge
    return before if _is_unchanged(shape, after, now) else after


def _undone_items(item: Shape, before: list[Value], after: list[Value], now: list[Value]) -> list[Value]:
    to_now = match_items(item, after, now)
    items = list(before)
    for index, origin in match_items(item, before, after).items():
        if origin in to_now:
            items[index] = undone(item, before[index], after[origin], now[to_now[origin]])
    return items


def _is_unchanged(shape: Shape, after: Value, now: Value) -> bool:
    """Like ``is_same``, where the order of a set does not count."""
    kind = shape.kind_for(after)
    if kind != shape.kind_for(now):
        return False
    if kind == "map":
        return after.keys() == now.keys() and all(_is_unchanged(shape.at(key), after[key], now[key]) for key in after)
    if kind == "set":
        return len(after) == len(now) and all(element in now for element in after)
    return is_same(after, now)
