"""Converts the values of fields to what SQLite stores.

A *cell* is a value as SQL sees it. Different values can share one, since SQLite rounds decimals and large integers. A
cell is *exact* if it stands for its value alone. The exact cells of one class compare as their values do.
"""

import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Any, TypeAlias

import msgspec

from gossamer.crdt.tables.model import stored_form
from gossamer.crdt.tables.query import in_utc, order_key, time_text
from gossamer.crdt.typed.plain import unchecked_plain

Cell: TypeAlias = int | float | str | bytes | None
type Affinity = str  # the declared type of a column, such as "TEXT", to which SQLite converts

UTC_SUFFIX = "+00:00"  # ends the exact cell of each time that has a zone
INTEGER_END = 1 << 63
_EXACT_DAYS = 20_000  # the seconds of shorter durations are distinct floats
_CONVERTED = (Decimal, datetime, time, timedelta)  # their cells differ from their stored forms
json_bytes = msgspec.json.Encoder(order="sorted").encode


def cell_of(value: Any) -> Cell:
    """Return ``value`` as SQL sees it. Raises ``InvalidValue`` for a type that no table can hold."""
    if isinstance(value, Enum):
        return cell_of(value.value)
    if value is None:
        return None
    if isinstance(value, str):
        return value if type(value) is str and value.isascii() else value.encode(errors="replace").decode()
    if isinstance(value, int) and -INTEGER_END <= value < INTEGER_END:
        return int(value)
    if isinstance(value, int | float | Decimal):
        return _float(value)
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, datetime | time):
        return time_text(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    try:
        parts = _with_cells(unchecked_plain(value, (bytes, *_CONVERTED)))
    except Exception:  # noqa: BLE001 - ``stored_form`` has the better error
        parts = value
    plain = stored_form(parts)
    if isinstance(value, set | frozenset):
        plain.sort(key=order_key)
    return json_bytes(plain).decode() if type(plain) in (list, dict) else cell_of(plain)


def _with_cells(value: Any) -> Any:
    """Convert the values in lists and dicts like columns, so that SQL can compare the two."""
    if type(value) in (list, tuple):
        return [*map(_with_cells, value)]
    if type(value) is dict:
        return {key: _with_cells(entry) for key, entry in value.items()}
    return cell_of(value) if isinstance(value, _CONVERTED) else value


def cell_or_null(value: Any) -> Cell:
    """Like ``cell_of``, for a value that a default or a validator has made. One that no table can hold is NULL."""
    try:
        return cell_of(value)
    except ValueError:
        return None


def datetime_cells(values: list[datetime | None]) -> list[Cell] | None:
    """Like ``cell_of`` for each of these stored times, whose zones are fixed. None unless all cells are exact."""
    try:
        moments = [value if value is None or value.tzinfo is None else value.astimezone(UTC) for value in values]
    except OverflowError:
        return None
    # This takes a third of the time of ``isoformat``.
    texts = msgspec.to_builtins(moments)
    return [None if text is None else text.replace("T", " ").replace("Z", UTC_SUFFIX) for text in texts]


def is_exact(value: Any, cell: Cell) -> bool:
    """Whether ``cell`` stands for the scalar ``value`` alone."""
    if cell is None:
        return value is None
    if isinstance(value, Decimal):
        return Decimal(repr(cell)) == value
    if isinstance(value, datetime) and not isinstance(value.tzinfo, timezone | None):
        # When daylight saving time ends, an hour repeats. Python treats a datetime in that hour as unequal to all of
        # other zones (PEP 495), although the same instant has the same cell.
        return value.replace(fold=0).utcoffset() == value.replace(fold=1).utcoffset() and in_utc(value) is not None
    if isinstance(value, datetime):
        return date.min.year < value.year < date.max.year or in_utc(value) is not None
    if isinstance(value, time):
        return in_utc(value) is not None
    if isinstance(value, timedelta):
        return abs(value.days) <= _EXACT_DAYS
    if isinstance(value, int):
        return type(cell) is int
    return not isinstance(value, str) or cell == value  # else it has a lone surrogate


def _float(value: int | float | Decimal) -> float | None:
    """Return the nearest float, or None for NaN, which SQLite cannot hold."""
    if type(value) is not float:
        value = Decimal(value)  # an integer beyond all floats then becomes infinite, instead of raising
        return None if value.is_nan() else float(value)
    return None if math.isnan(value) else value
