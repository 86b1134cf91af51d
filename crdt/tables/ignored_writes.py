"""Rejects a write that would be invisible, because the model migrates the record's old fields again at each read.

A write stores only what differs from the record as the model shows it. The old fields stay, and a validator that
prefers them then hides the new value. A value may also read back differently for a good reason, such as a merged
counter or a computed field. So a write is refused only if it would show in a record that is stored as it is shown.
"""

from collections.abc import Iterator

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edits import is_equal
from gossamer.crdt.tables.matching import match_items
from gossamer.crdt.tables.model import PlainModel
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.shape import REGISTER, Shape

Path = tuple[str | int, ...]


def refuse_ignored(model: PlainModel, current: Value, old: Value, new: Value, after: Value) -> None:
    """Raise ``InvalidValue`` if the model ignores a part of the write from ``old`` to ``new``.

    ``current`` is the record before that write, as the model would store it. ``after`` is what is stored after it.
    """
    shape = model.shape
    shown = model.normalised(after)
    if not any(_hidden(shape, old, new, [after], shown)):
        return
    rewritten = _applied(shape, current, old, new, after)
    expected = model.normalised(rewritten)
    for path in _hidden(shape, old, new, [after, expected], shown):
        field = str(path[0])
        unwritten = model.normalised(rewritten | {field: current.get(field)})
        is_computed = is_equal(shape.at(field), unwritten.get(field), expected.get(field))
        if not is_computed:
            raise ignored_write(path)


def ignored_write(path: Path) -> InvalidValue:
    wrong = InvalidValue(
        "the model would not show the new value, since it converts the stored fields of an earlier version at each "
        "read: let it convert them only while this field is missing, or delete the record and store it again"
    )
    wrong.path = path
    return wrong


def with_lacking(shape: Shape, stored: Value, value: Value) -> Value:
    """Return ``stored`` with the fields that only ``value`` has, as an assignment adds them."""
    if type(stored) is dict and type(value) is dict:
        fields = {key: entry for key, entry in value.items() if key in shape.fields}
        return fields | {key: with_lacking(shape.at(key), entry, value.get(key)) for key, entry in stored.items()}
    if type(stored) is list and type(value) is list and len(stored) == len(value):
        return [with_lacking(shape.entries or REGISTER, *pair) for pair in zip(stored, value, strict=True)]
    return stored


def _applied(shape: Shape, current: Value, old: Value, new: Value, after: Value) -> Value:
    """Return ``current`` with the write. Where that has merged with the writes of others, ``after`` has the result."""
    if is_equal(shape, old, new):
        return current
    if is_equal(shape, old, current):
        return new
    versions = (current, old, new, after)
    if any(shape.kind_for(version) != "map" for version in versions):
        return after
    entries = {key: _applied(shape.at(key), *_entries(versions, key)) for key in current | new}
    return {key: entry for key, entry in entries.items() if entry is not ABSENT}


def _hidden(shape: Shape, old: Value, new: Value, having: list[Value], shown: Value, path: Path = ()) -> Iterator[Path]:
    """Yield the changed places at which each version in ``having`` has the new value, but ``shown`` has another."""
    if is_equal(shape, old, new):
        return
    kinds = {shape.kind_for(version) for version in (old, new, shown, *having)}
    if kinds == {"map"}:
        for key in old | new:
            old_entry, new_entry, shown_entry, *entries = _entries((old, new, shown, *having), key)
            yield from _hidden(shape.at(key), old_entry, new_entry, entries, shown_entry, (*path, key))
    elif kinds == {"list"} and shape.entries is not None and all(len(items) == len(shown) for items in having):
        places = match_items(shape.entries, new, having[0])
        for index, origin in match_items(shape.entries, new, old).items():
            if (at := places.get(index)) is not None:
                items = [version[at] for version in having]
                yield from _hidden(shape.entries, old[origin], new[index], items, shown[at], (*path, index))
    elif all(is_equal(shape, new, version) for version in having) and not is_equal(shape, new, shown):
        yield path


def _entries(versions: tuple[Value, ...], key: str) -> list[Value]:
    return [version.get(key, ABSENT) for version in versions]
