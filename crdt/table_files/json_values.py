"""Converts the values of records to JSON and back. Types that JSON lacks are tagged as in the export of a space.

This uses ``json``, since msgspec keeps the last of two equal keys in silence.
"""

import base64
import json
import math
from collections.abc import Sequence
from decimal import Decimal, InvalidOperation
from typing import Any

from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.json_values import escape_controls, is_tag
from gossamer.crdt.table_files.problems import BadCell, quoted
from gossamer.crdt.tables.shape import options_at
from gossamer.crdt.typed.forms import Form

_encode = json.JSONEncoder(ensure_ascii=False).encode


def to_json(value: Value) -> str:
    """``value`` on one line."""
    return escape_controls(_encode(value))


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    entries = {}
    for key, value in pairs:
        if key in entries:
            raise BadCell(f"an object has the key {quoted(key)} twice", "remove one")
        entries[key] = value
    return entries


def _exact(number: str) -> Decimal:
    try:
        return Decimal(number)
    except InvalidOperation:
        raise ValueError(f"{quoted(number)} is too large") from None


# Fractions stay exact until the type of their field is known.
DECODER = json.JSONDecoder(object_pairs_hook=_without_duplicates, parse_float=_exact, parse_constant=_exact)


def from_json(value: Any, options: Sequence[Form]) -> Value:
    """What ``DECODER`` has read, as the plain value of a field with one of these forms. Raises ``BadCell``."""
    match value:
        case Decimal() | int() if type(value) is not bool:
            return _number(value, {option.cls for option in options})
        case str() if {option.cls for option in options} - {type(None)} == {bytes}:
            return read_bytes(value)
        case list():
            return [from_json(item, options_at(options, index)) for index, item in enumerate(value)]
        case dict():
            return _object(value, options)
    return value


def read_bytes(text: str) -> bytes:
    """Decode Base64. Raises ``BadCell``."""
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise BadCell(f"{quoted(text)} is not Base64", "write bytes in Base64") from None


def _number(number: Decimal | int, classes: set[Any]) -> Value:
    if isinstance(number, int):
        is_bool = number in (0, 1) and classes - {type(None)} == {bool}  # SQLite exports booleans as 0 and 1
        return bool(number) if is_bool else number
    if number.is_nan():
        raise BadCell("NaN cannot be stored", "write a number, or null")
    if Decimal in classes and float not in classes:
        return str(number)
    if number.is_finite() and math.isinf(float(number)):
        raise BadCell(f"{quoted(str(number))} is too large for a float", "correct it")
    # pandas writes 3.0 in a column of integers with gaps. Beyond 53 bits, it has rounded them.
    is_exact_integer = number.is_finite() and abs(number) < 1 << 53 and number == int(number)
    if is_exact_integer and classes - {type(None)} == {int} and "E" not in str(number):
        return int(number)
    return float(number)


def _object(value: dict[str, Any], options: Sequence[Form]) -> Value:
    match value if is_tag(value) else None:
        case {"$bytes": str(text)}:
            return read_bytes(text)
        case {"$float": "inf" | "-inf" as text}:
            return float(text)
        case {"$dict": dict(entries)}:
            value = entries
    return {key: from_json(entry, options_at(options, key)) for key, entry in value.items()}
