"""Writes an export as JSON, with one entry on a line. Equal content gives equal text.

An object is a map, an array is a list, and anything else is a plain value. Other types have a tag: an object whose
only key begins with ``$``. ``docs/export.md`` lists them.
"""

from __future__ import annotations

import base64
import json
import math
import re
from collections.abc import Iterable
from typing import Any

import msgspec

from crdt.core.errors import InvalidValue
from crdt.core.value import Value, unpack
from crdt.export.capture import MAIN, Export
from crdt.export.content import COUNTERS, FLAGS, PLAIN, SETS, Content
from crdt.export.records import Marks

FORMAT = "gossamer-export"
VERSION = 1
EXACT_INT_MAX = (1 << 53) - 1  # JavaScript and jq round larger ones when they reformat a file

_to_json = json.JSONEncoder(ensure_ascii=False).encode
_CONTROLS = re.compile("[\x7f-\x9f\u2028-\u202e\u2066-\u2069\ufeff]")  # editors and terminals act on these


def encode(export: Export) -> str:
    """The text of an export. Raises ``InvalidValue`` for a custom type."""
    fields = [f'"format": "{FORMAT}"', f'"version": {VERSION}']
    if export.space != MAIN:
        fields.append(f'"space": {_to_json(export.space)}')
    fields.append(f'"values": {_map(export.values)}')
    if export.tables:
        tables = [f"{_to_json(key)}: {_table(records)}" for key, records in export.tables.items()]
        fields.append('"tables": ' + _block("{", tables, "}"))
    if export.defaults:
        fields.append('"defaults": ' + _block("[", [_to_json(path) for path in export.defaults], "]"))
    text = _block("{", fields, "}\n")
    return _CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def has_tag(keys: Iterable[str]) -> bool:
    """Whether an object with these keys is read as a tag."""
    return any(key.startswith("$") for key in keys)


def _table(records: dict[str, Marks]) -> str:
    entries = [f"{_to_json(id)}: {_to_json(msgspec.to_builtins(marks))}" for id, marks in records.items()]
    return _block("{", entries, "}")


def _map(children: dict[str, Content]) -> str:
    entries = [f"{_to_json(key)}: {_child(key, child, 'register')}" for key, child in children.items()]
    text = _block("{", entries, "}")
    return _tagged("map", text) if has_tag(children) else text


def _child(step: str | int, content: Content, plain_kind: str) -> str:
    """``plain_kind`` is what a value without a tag means in this place."""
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
