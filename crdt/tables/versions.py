"""Computes the old and new version of a record for ``Table.save`` and ``Table.revert``, which write the difference."""

from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, check_key
from gossamer.crdt.tables.change import RecordChange
from gossamer.crdt.tables.edits import is_equal, is_same, match_stored
from gossamer.crdt.tables.matching import match_items, without_renamed
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER, Shape


def saved_versions(model: Model, id: str, base: Any, record: Any) -> tuple[Value, Value]:
    """The plain forms of the arguments of ``save``. Raises ``InvalidValue``."""
    check_key(id)
    try:
        old = model.checked_stored(base)
    except InvalidValue as wrong:
        wrong.below(id)
        raise
    return old, model.checked_as(id, record, former=lambda: old)


def reverted_versions(model: Model, change: RecordChange[Any]) -> tuple[Value, Value]:
    """The record before and after ``change``, or None where it is absent. Raises ``InvalidValue``."""
    if not change._is_whole:
        raise InvalidValue(f"the change of {change.id!r:.80} cannot be reverted: one version does not fit the model")
    before = None if change.old is None else model.checked_stored(change.old)
    after = None if change.new is None else model.checked_stored(change.new)
    return _with_removed(model.shape, before, after, getattr(change, "_stored_old", ABSENT)), after


def _with_removed(shape: Shape, before: Value, after: Value, stored: Value) -> Value:
    """``before``, in which all that ``after`` has removed or replaced as a whole is as it was ``stored``.

    So a record, an item or an entry returns with the fields that only another version of the model knows.
    """
    if type(before) not in (dict, list) or type(stored) is not type(before) or is_same(before, after):
        return before
    kind = shape.kind_for(before)
    if kind == "register" or kind != shape.kind_for(after):
        return stored
    if kind == "map":
        return {
            key: _with_removed(shape.at(key), entry, after.get(key, ABSENT), stored.get(key, ABSENT))
            for key, entry in before.items()
        }
    if kind == "set":
        return before
    item = shape.entries or REGISTER
    kept = without_renamed(item, before, after, match_items(item, before, after))
    items = list(before)
    for index, place in match_stored(item, before, stored).items():
        remaining = after[kept[index]] if index in kept else ABSENT
        items[index] = _with_removed(item, before[index], remaining, stored[place])
    return items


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
    if kinds == {"list"} and shape.entries is not None:
        return _undone_items(shape.entries, before, after, now)
    if len(kinds) == 1 and kinds != {"register"}:
        return before  # the differences of plain lists, sets, texts and counters merge
    return before if is_equal(shape, after, now) else after


def _undone_items(item: Shape, before: list[Value], after: list[Value], now: list[Value]) -> list[Value]:
    to_now = match_items(item, after, now)
    items = list(before)
    for index, origin in match_items(item, before, after).items():
        if origin in to_now:
            items[index] = undone(item, before[index], after[origin], now[to_now[origin]])
    return items
