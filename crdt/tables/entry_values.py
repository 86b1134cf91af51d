"""Reads a record with nested parts from its general body (``core.rows``), without building its objects.

It knows only the usual forms: each object is alone under its key and has a value, no register has a conflict or a weak
write, and a list of items is as it was inserted. ``reading`` handles all others, and defines the result.
"""

from collections.abc import Container
from operator import itemgetter
from typing import Any

import msgspec

from gossamer.crdt.core.hlc import WEAK_STAMPS
from gossamer.crdt.core.value import Value, unpack
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.sequence.nested import OBJECT, marker_of
from gossamer.crdt.tables.item_marks import ITEMS

_MAP_MARKER = marker_of("map")
_first = itemgetter(0)


class Unusual(Exception):
    """The entry has a form that only its objects can read."""


# A peer's entry may have further items in an array, which its check has ignored.
UNREADABLE = (Unusual, msgspec.MsgspecError, ValueError, TypeError)


def nested_fields(body: bytes, parts: Container[Keys], has_defaults: bool) -> dict[str, Value] | None:
    """Return the fields of a checked general body, sorted by name, or None if it has an unusual form.

    ``parts`` are those that the record's mark lists. If the table ``has_defaults``, its counters and items are unusual,
    since their values then depend on further marks.
    """
    try:
        _, ((kind, entries),) = unpack(body)
        return _fields(entries, (), parts, has_defaults) if kind == "map" else None
    except UNREADABLE:
        return None


def has_only_item_marks(body: bytes | None) -> bool:
    """Whether an entry in the section ``parts`` lists no part that an edit has added or removed, and no trash mark."""
    try:
        _, ((kind, ((key, inner_kind, _),)),) = unpack(body or b"")
    except UNREADABLE:
        return False
    return (kind, key, inner_kind) == ("map", ITEMS, "map")


def _fields(entries: list[Any], above: Keys | None, parts: Container[Keys], has_defaults: bool) -> dict[str, Value]:
    """``above`` is the path of the map in its record, or None in an item, whose parts no mark lists."""
    fields = {}
    for key, kind, content in entries if above is None else sorted(entries, key=_first):
        if kind == "register":
            ((_, _, stamp, raw),) = content
            if stamp in WEAK_STAMPS:
                raise Unusual
            fields[key] = unpack(raw)
        elif kind == "map":
            path = None if above is None else (*above, key)
            if path is not None and path not in parts:
                raise Unusual  # a remnant
            fields[key] = _fields(content, path, parts, has_defaults)
        else:
            fields[key] = _value(kind, content, has_defaults)
    if not 0 < len(fields) == len(entries):
        raise Unusual
    return fields


def _value(kind: str, content: list[Any], has_defaults: bool) -> Value:
    match kind, content:
        case "list", [authors, _, _, _, [_, *_] as elements, _, []] if OBJECT not in map(_first, elements):
            if len(authors) > 1 and len({*elements}) < len(elements):
                raise Unusual  # a mark may hide the repeats
            return [*map(unpack, elements)]
        case "list", [[_], [1], [size], _, elements, [], objects] if not has_defaults and size > 0:
            return _items(elements, objects)
        case "set", [[_, *_] as elements, _]:
            return [*map(unpack, sorted(elements))]
        case "text", [_, _, _, _, str(text)] if text:
            return text
        case "counter", [[_, _, _, int(total)]] if not has_defaults:
            return total
    raise Unusual


def _items(elements: list[bytes], objects: list[Any]) -> list[Value]:
    """Return the items of a list whose elements are numbered from 1, in their order. An empty item has no object."""
    if {*elements} != {_MAP_MARKER}:
        raise Unusual
    items: list[Value] = [{} for _ in elements]
    for number, kind, entries in objects:
        if kind != "map" or not 0 < number <= len(items):
            raise Unusual
        items[number - 1] = _fields(entries, None, (), False)
    return items
