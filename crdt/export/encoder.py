"""Writes an export as JSON, with one entry on a line. Equal content gives equal text.

An object is a map, an array is a list, and anything else is a plain value. Other types have a tag: an object whose
only key begins with ``$``. ``docs/guides/export-import.md`` lists them.
"""

import base64
import json
import math
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, unpack
from gossamer.crdt.engine.json_values import escape_controls
from gossamer.crdt.export.capture import Capture
from gossamer.crdt.export.content import COUNTERS, FLAGS, PLAIN, SETS, Content
from gossamer.crdt.export.records import Marks
from gossamer.crdt.tables.reading import SHAPES_CACHED

FORMAT = "gossamer-export"
VERSION = 1
EXACT_INT_MAX = (1 << 53) - 1  # JavaScript and jq round larger ones when they reformat a file
PART_LENGTH = 64 << 10  # characters: some milliseconds of work

_to_json = json.JSONEncoder(ensure_ascii=False).encode


def encode(capture: Capture, space: str | None = None) -> Iterator[str]:
    """The text of an export, in parts. Raises ``InvalidValue`` when it reaches a custom type.

    The name of the ``space`` precedes the values, where ``space_named_in`` finds it. A bare document has none.
    """
    pieces: list[str] = []
    length = 0
    for piece in _object(_fields(capture, space)):
        pieces.append(piece)
        length += len(piece)
        if length >= PART_LENGTH:
            yield escape_controls("".join(pieces))
            pieces = []
            length = 0
    yield escape_controls("".join(pieces)) + "\n"


def has_tag(keys: Iterable[str]) -> bool:
    """Whether an object with these keys is read as a tag."""
    return any(key.startswith("$") for key in keys)


def _fields(capture: Capture, space: str | None) -> Iterator[tuple[str, Iterable[str]]]:
    yield "format", [_to_json(FORMAT)]
    yield "version", [_to_json(VERSION)]
    if space is not None:
        yield "space", [_to_json(space)]
    keys = [key for key in capture.keys if capture.has_value(key)]
    values = ((key, _top_level(capture, key)) for key in keys)
    yield "values", _large_map(values, is_tagged=has_tag(keys))
    if tables := [key for key in sorted(capture.tables) if any(capture.marks(key))]:
        yield "tables", _object((key, _table(capture, key)) for key in tables)
    if capture.with_trash:
        yield "trash", [_to_json(capture.with_trash)]
    if capture.defaults:
        yield "defaults", [_block("[", [_to_json(path) for path in capture.defaults], "]")]


def _top_level(capture: Capture, key: str) -> Iterator[str]:
    if not capture.is_map(key):
        yield _child(key, capture.whole(key), "register")
        return
    entries = ((id, [_child(id, content, "register")]) for id, content in capture.contents(key))
    try:
        yield from _large_map(entries, is_tagged=capture.has_tag(key))
    except InvalidValue as wrong:
        wrong.below(key)
        raise


def _table(capture: Capture, key: str) -> Iterator[str]:
    return _object((id, [_marks(marks)]) for id, marks in capture.marks(key))


@lru_cache(SHAPES_CACHED)
def _marks(marks: Marks) -> str:
    return _to_json(msgspec.to_builtins(marks))


def _large_map(entries: Iterable[tuple[str, Iterable[str]]], *, is_tagged: bool) -> Iterator[str]:
    """Like ``_map``, in pieces."""
    if is_tagged:
        yield '{"$map": '
    yield from _object(entries)
    if is_tagged:
        yield "}"


def _object(entries: Iterable[tuple[str, Iterable[str]]]) -> Iterator[str]:
    """Like ``_block``, in pieces. Each entry is a key with the pieces of its value."""
    yield "{"
    comma = ""
    for key, pieces in entries:
        yield f"{comma}\n  {_to_json(key)}: "
        for piece in pieces:
            yield piece.replace("\n", "\n  ")
        comma = ","
    yield "\n}" if comma else "}"


def _map(children: dict[str, Content]) -> str:
    entries = [f"{_to_json(key)}: {_child(key, child, 'register')}" for key, child in children.items()]
    text = _block("{", entries, "}")
    return _tagged("map", text) if has_tag(children) else text


def _child(step: str | int, content: Content, plain_kind: str) -> str:
    """Encode a nested value. ``plain_kind`` is the type of an untagged value at this position."""
    kind = content.kind
    try:
        if kind == plain_kind:
            value = unpack(content.value)
            text = _to_json(_marked(value))
            return _tagged(PLAIN, text) if isinstance(value, list | dict) else text
        if kind == "map":
            return _map(content.value)
        if kind == "list":
            return _block("[", [_child(index, element, PLAIN) for index, element in enumerate(content.value)], "]")
        return _tagged(kind, _leaf(content))
    except InvalidValue as wrong:
        wrong.below(step)
        raise


def _leaf(content: Content) -> str:
    if content.store_kind == "register":
        return _to_json(_marked(unpack(content.value)))
    if content.kind in (*SETS, "multi"):
        return _block("[", [_to_json(_marked(unpack(raw))) for raw in content.value], "]")
    if content.kind in (*COUNTERS, *FLAGS, "text"):
        return _to_json(_marked(content.value))
    raise InvalidValue(f"the custom type {content.kind!r} cannot be exported: keep it in another space or document")


def _marked(value: Value) -> Any:
    """A plain value, with tags for what JSON lacks or its tools alter."""
    match value:
        case bytes():
            return {"$bytes": base64.b64encode(value).decode()}
        case int() if abs(value) > EXACT_INT_MAX:
            return {"$int": str(value)}
        case float() if math.isinf(value) or value.is_integer():
            return {"$float": repr(value)}
        case list():
            return [_marked(element) for element in value]
        case dict():
            marked = {key: _marked(child) for key, child in value.items()}
            return {"$dict": marked} if has_tag(value) else marked
    return value


def _tagged(kind: str, text: str) -> str:
    return f'{{"${kind}": {text}}}'


def _block(opening: str, entries: list[str], closing: str) -> str:
    if not entries:
        return opening + closing
    indented = ",\n".join(entries).replace("\n", "\n  ")
    return f"{opening}\n  {indented}\n{closing}"
