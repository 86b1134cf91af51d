"""Converts the values of fields to what SQLite stores.

A *cell* is a value as SQL sees it. Cells sort as their values do, but different values can share one: SQLite rounds
decimals, and has no dates or enums. So an indexed field has two more columns:

    detail   a text whose first character is the kind of the value. The rest orders the values that share a cell
    amount   what a sum adds, where that is not the cell

A cell and its detail are a key. Equal values have equal keys, and the keys of one kind sort as their values do.
The exception is a subclass of ``date`` or ``UUID`` that is registered with a format of its own (``equal_keys``).
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, Literal, NamedTuple, TypeAlias
from uuid import UUID

import msgspec

from gossamer.crdt.tables.model import stored_form
from gossamer.crdt.tables.query import NO_VALUE, TIME_KINDS, UNORDERED, in_utc, order_key, sort_key, time_text
from gossamer.crdt.typed.plain import unchecked_plain

Cell: TypeAlias = int | float | str | bytes | None
Affinity: TypeAlias = Literal["TEXT", "INTEGER", "REAL", ""]  # the declared type of a column, to which SQLite converts

# Kinds. That of an enum is the kind of its value in upper case.
NONE = "-"
TEXT = "t"
NUMBER = "n"
NAIVE = "l"
AWARE = "w"
LONG = "|"  # a text that a scanned column leaves out
UNHASHABLE = "}"  # this kind and the next are opaque: their keys have no order, and only narrow down equal values
HASHED = "~"  # followed by Python's hash, which is valid only in this process
_KINDS = {
    NO_VALUE: NONE,
    "a text": TEXT,
    "a number": NUMBER,
    "a date": "d",
    "a duration": "p",
    "bytes": "b",
    "a UUID": "u",
    "a datetime without a time zone": NAIVE,
    "a datetime with a time zone": AWARE,
    "a time without a time zone": "c",
    "a time with a time zone": "o",
}
MIXED_TIMES = [{_KINDS[name] for name in names} for names in TIME_KINDS]  # each pair sorts by its cells

# Amounts, besides numbers and the texts of decimals.
IN_CELL = ""
IN_RECORD = "?"

SCANNED_TEXT_MAX = 256  # characters; a guess at where a second copy costs more than it saves

EXACT = NUMBER + "1"  # the detail of a number that equals its cell; a smaller one has "0", and a greater one "2"
_INTEGER_END = 1 << 63
_FLOAT_END = 1 << 53  # floats hold all integers below this
_EXACT_DAYS = 20_000  # the seconds of shorter durations are distinct floats
_MICROSECOND = timedelta(microseconds=1)
_CONVERTED = (Decimal, datetime, time, timedelta)  # their cells differ from their stored forms
_json = msgspec.json.Encoder(order="sorted").encode


class Key(NamedTuple):
    cell: Cell
    detail: str

    @property
    def kind(self) -> str:
        return self.detail[0]

    @property
    def is_opaque(self) -> bool:
        return self.detail >= UNHASHABLE


NO_KEY = Key(None, NONE)


def cell_of(value: Any) -> Cell:
    """Return ``value`` as SQL sees it. Raises ``InvalidValue`` for a type that no table can hold."""
    if isinstance(value, Enum):
        return cell_of(value.value)
    if value is None:
        return None
    if isinstance(value, str):
        return value if type(value) is str and value.isascii() else value.encode(errors="replace").decode()
    if isinstance(value, int) and -_INTEGER_END <= value < _INTEGER_END:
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
    return _json(plain).decode() if type(plain) in (list, dict) else cell_of(plain)


def _with_cells(value: Any) -> Any:
    """Convert the values in lists and dicts like columns, so that SQL can compare the two."""
    if type(value) in (list, tuple):
        return [*map(_with_cells, value)]
    if type(value) is dict:
        return {key: _with_cells(entry) for key, entry in value.items()}
    return cell_of(value) if isinstance(value, _CONVERTED) else value


def cells_of(values: Sequence[Any], affinity: Affinity) -> Sequence[Cell]:
    """Return the cells of a column. A value without one is NULL."""
    if _are_cells(values, set(map(type, values)) - {NoneType}, affinity):
        return values
    return [_cell_in(value, affinity) for value in values]


def indexed_cells_of(values: Sequence[Any], affinity: Affinity) -> Sequence[Sequence[Cell]]:
    """Return the cells, the details and the amounts of an indexed column."""
    classes = set(map(type, values))
    if not _are_cells(values, classes, affinity):
        keys = [key_of(value, affinity) for value in values]
        cells, details = zip(*keys, strict=True)
        return cells, details, [*map(_amount, values, cells)]
    detail, amount = (TEXT, IN_RECORD) if classes == {str} else (EXACT, IN_CELL)
    return values, [detail] * len(values), [amount] * len(values)


def scanned_cells_of(values: Sequence[Any], affinity: Affinity) -> Sequence[Sequence[Cell]]:
    """Like ``indexed_cells_of``, without long texts. A query waits for it, so common columns have shortcuts."""
    classes = set(map(type, values))
    if NoneType in classes or (str in classes and any(map(is_long, values))):
        kept = [value for value in values if value is not None and not is_long(value)]
        entries = zip(*scanned_cells_of(kept, affinity), strict=True) if kept else iter(())

        def entry_of(value: Any) -> tuple[Cell, ...]:
            if value is None:
                return None, NONE, IN_CELL
            return (None, LONG, IN_RECORD) if is_long(value) else next(entries)

        return [*zip(*map(entry_of, values), strict=True)]
    if affinity == "TEXT" and (kind := _kind_of_plain_texts(values, classes)):
        return [*map(str, values)], [kind] * len(values), [IN_RECORD] * len(values)
    if len(classes) == 1 and isinstance(values[0], Enum):
        members = [*dict.fromkeys(values)]
        columns = [dict(zip(members, cells, strict=True)) for cells in indexed_cells_of(members, affinity)]
        return [[column[member] for member in values] for column in columns]
    return indexed_cells_of(values, affinity)


def is_long(value: Any) -> bool:
    return type(value) is str and len(value) > SCANNED_TEXT_MAX


def _kind_of_plain_texts(values: Sequence[Any], classes: set[type]) -> str | None:
    """The kind of ``values``, if they have only one, and ``str`` returns their cells."""
    if classes == {str}:
        joined = "".join(values)
        is_plain = cell_of(joined) == joined
    elif classes == {datetime}:
        offsets = set(map(datetime.utcoffset, values))
        is_plain = offsets in ({None}, {timedelta(0)})
    else:
        is_plain = classes in ({date}, {UUID})
    return key_of(values[0], "TEXT").kind if is_plain else None


def _are_cells(values: Sequence[Any], classes: set[type], affinity: Affinity) -> bool:
    """Whether all values of these ``classes`` are stored as they are. This spares most columns a call for each."""
    if classes == {int} or classes == {bool}:
        present = [*filter(None, values), 0]
        return affinity in ("INTEGER", "") and min(present) >= -_INTEGER_END and max(present) < _INTEGER_END
    if classes == {float}:
        return affinity in ("REAL", "") and not any(map(math.isnan, filter(None, values)))
    return classes == {str} and affinity in ("TEXT", "") and all(map(str.isascii, filter(None, values)))


def _cell_in(value: Any, affinity: Affinity) -> Cell:
    try:
        cell = cell_of(value)
    except ValueError:  # only a default or a validator can have made it
        return None
    return float(cell) if affinity == "REAL" and type(cell) is int else cell


def key_of(value: Any, affinity: Affinity) -> Key:
    """Return the key of ``value`` in a column with this ``affinity``."""
    if value is None:
        return NO_KEY
    cell = _cell_in(value, affinity)
    name, comparable = sort_key(value)
    is_enum = name == UNORDERED
    if is_enum:
        name, comparable = order_key(value)
    text = _standard_text(comparable)
    if text is not None and cell != text:
        # A cell such as "31.12.2029" has no useful order. Unlike a hash, this detail is valid after a restart.
        return Key(cell, UNHASHABLE + text)
    key = None
    if name != UNORDERED and _keeps_order(comparable, cell, affinity):
        key = _ordered_key(_KINDS[name], comparable, cell, affinity)
    if key is not None:
        return Key(key.cell, key.kind.upper() + key.detail[1:]) if is_enum else key
    try:
        return Key(cell, f"{HASHED}{hash(value):x}")
    except TypeError:
        return Key(cell, UNHASHABLE)


def equal_keys(value: Any, affinity: Affinity) -> list[Key]:
    """Return the keys that find all values equal to ``value``. Each is of another kind."""
    keys = [key_of(value, affinity)]
    text = _standard_text(value)
    if text is not None:
        # A date or UUID equals one of a subclass, whatever the format in which that is stored.
        name, _ = sort_key(value)
        keys += [Key(text, _KINDS[name]), Key(None, UNHASHABLE + text)]
    return [*{key.kind: key for key in keys}.values()]


def _standard_text(value: Any) -> str | None:
    """Return the cell of the plain date or UUID that equals ``value``, or None for other types."""
    if isinstance(value, date) and not isinstance(value, datetime):
        return date.isoformat(value)
    return UUID.__str__(value) if isinstance(value, UUID) else None


def _keeps_order(value: Any, cell: Cell, affinity: Affinity) -> bool:
    """Whether SQLite compares ``cell`` with the others of its kind as Python compares their values."""
    if type(cell) is not str:
        return cell is not None and (affinity != "TEXT" or type(cell) is bytes)
    if affinity in ("INTEGER", "REAL"):
        return False  # it would convert a text that looks like a number
    if isinstance(value, datetime | time):
        return in_utc(value) is not None
    return not isinstance(value, str) or cell == value  # else it has a lone surrogate


def _ordered_key(kind: str, value: Any, cell: Any, affinity: Affinity) -> Key:
    if isinstance(value, timedelta) and abs(value.days) > _EXACT_DAYS:
        return Key(cell, f"{kind}{value // _MICROSECOND + (1 << 71):018x}")
    if kind != NUMBER:
        return Key(cell, kind)
    if affinity != "REAL" and isinstance(value, Decimal) and _FLOAT_END <= value.copy_abs() < _INTEGER_END:
        cell = int(value)  # the column may have integers between it and the nearest float
    if cell == value:
        return Key(cell, EXACT)
    exact = Decimal(value)
    return Key(cell, f"{NUMBER}{0 if exact < Decimal.from_float(cell) else 2}{_digits(exact).hex()}")


def _digits(value: Decimal) -> bytes:
    """Encode a finite decimal so that it sorts correctly among those with the same sign."""
    is_negative, digits, _ = value.as_tuple()
    exponent = (value.adjusted() + _INTEGER_END).to_bytes(8)
    magnitude = exponent + bytes(digit + 1 for digit in digits).rstrip(b"\1") + b"\0"
    return bytes(255 - byte for byte in magnitude) if is_negative else magnitude


def _amount(value: Any, cell: Cell) -> Cell:
    if value is None or (type(value) is type(cell) and type(value) is int):
        return IN_CELL
    if type(value) is Decimal:
        return str(value)
    is_exact = type(value) in (int, bool, float) and cell is not None and abs(value) < _INTEGER_END
    return value if is_exact else IN_RECORD


def is_exact(value: Any, key: Key) -> bool:
    """Whether all values with ``key``, which is that of ``value``, are equal to it."""
    # When daylight saving time ends, an hour repeats. Python treats a datetime in that hour as unequal to all of other
    # zones (PEP 495), although the same instant has the same key.
    has_changing_offset = isinstance(value, datetime) and not isinstance(value.tzinfo, timezone | None)
    return not key.is_opaque and not has_changing_offset


def least_key(like: Key) -> Key:
    """Return a key below all of the kind of ``like``, and above that of None."""
    return Key(type(like.cell)() if isinstance(like.cell, str | bytes) else -math.inf, "")


def _float(value: int | float | Decimal) -> float | None:
    """Return the nearest float, or None for NaN, which SQLite cannot hold."""
    if type(value) is not float:
        value = Decimal(value)  # an integer beyond all floats then becomes infinite, instead of raising
        return None if value.is_nan() else float(value)
    return None if math.isnan(value) else value
