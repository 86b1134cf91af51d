"""The columns of a table's SQLite copy: how each cell follows from a stored record, and which cells need a mark.

A column depends only on the key, the type and the default of its field. So it needs no class, and all models that
describe a field alike share its column.
"""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime, time
from functools import lru_cache
from types import NoneType
from typing import Any

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.cells import (
    INTEGER_END,
    Affinity,
    Cell,
    cell_of,
    cell_or_null,
    datetime_cells,
    is_exact,
    json_bytes,
)
from gossamer.crdt.tables.model import known_fields
from gossamer.crdt.tables.outline import FieldOutline, TypeOutline, shape_outlines
from gossamer.crdt.tables.outlined_model import OUTLINES_CACHED, OutlinedModel, missing_field, read_value
from gossamer.crdt.tables.query import order_key
from gossamer.crdt.tables.shape import REGISTER, Shape

FIELDS_MAX = 600  # that get a column. Those of two models then fit SQLite's 2,000 columns

# The reasons for a mark.
INEXACT = 0  # Python has to compare the value, since others share its cell
UNFIT = 1  # the value is missing or does not fit its field, and the cell is NULL

UNDECIDED: Any = object()

_FLOAT_END = 1 << 53  # floats hold all integers below this
_AFFINITIES: dict[str, Affinity] = {
    **dict.fromkeys(("int", "bool"), "INTEGER"),
    **dict.fromkeys(("float", "Decimal", "timedelta"), "REAL"),
    **dict.fromkeys(("str", "datetime", "date", "time", "UUID"), "TEXT"),
    # A column that SQL has declared may hold any value. Its kind only tells SQLite how to compare.
    **{
        kind: kind
        for affinity in ("INTEGER", "TEXT", "BLOB", "REAL", "NUMERIC")
        for kind in (affinity, f"{affinity} COLLATE NOCASE", f"{affinity} COLLATE RTRIM")
    },
}
_PLAIN_SCALARS = (str, int, float, bool, bytes, NoneType)
_JSON_KINDS = frozenset({"NoneType", "bool", "int", "float", "str", "choice", "list", "tuple", "dict", "structure"})


class StoredColumn:
    """The column of ``field``, whose values are stored in that ``shape``."""

    def __init__(self, field: FieldOutline, shape: Shape) -> None:
        outline = field.type
        self.field = field
        self.affinity = affinity_of(outline)
        self.is_scalar = outline.is_scalar
        self.is_time = outline.cls in (datetime, time)
        self.is_ordered = outline.cls is not None or bool(self.affinity)  # SQLite sorts its exact cells as Python does
        shapes = () if self.is_scalar else shape_outlines(shape, is_declared=True)
        self.identity = hashlib.sha256(msgspec.msgpack.encode((field.key, outline, field.default, shapes))).digest()[
            :12
        ]
        self._shape = shape
        self._cls = outline.cls
        self._is_json = not self.is_scalar and _has_only_json(outline)

    def value(self, plain: Value) -> Any:
        """The field of a stored record, with its scalars in their classes. Raises ``InvalidValue``."""
        field = self.field
        if type(plain) is not dict:
            raise InvalidValue(f"expected a record with fields, got {type(plain).__name__}")
        try:
            if field.key in plain:
                stored = plain[field.key]
                return read_value(field.type, stored if self.is_scalar else known_fields(self._shape, stored), True)
            if not field.default:
                raise missing_field(field)
        except InvalidValue as wrong:
            wrong.below(field.key)
            raise
        with suppress(InvalidValue):
            return read_value(field.type, field.default[0])
        return field.default[0]  # a class does not check its defaults, as in `count: int = None`

    def cell(self, value: Any) -> Cell:
        """The cell for a result of ``value``."""
        if self._shape.declared_kind == "set" and type(value) is list:
            value = sorted(value, key=order_key)
        if self._is_json and type(value) in (list, dict):
            return json_bytes(value).decode()
        return cell_or_null(value)

    def cells(self, plains: Sequence[Value]) -> tuple[Sequence[Cell], dict[int, int]]:
        """Return the cells of some stored records, and the reason for each mark, by the place of its record."""
        marks: dict[int, int] = {}
        values = self._converted_together(plains)
        if values is not None and self._are_cells(values):
            return values, marks
        if values is not None and self._cls is datetime and (times := datetime_cells(values)) is not None:
            return times, marks
        if values is None:
            values = []
            for at, plain in enumerate(plains):
                try:
                    values.append(self.value(plain))
                except InvalidValue:
                    values.append(None)
                    marks[at] = UNFIT
        cells = [*map(self.cell, values)]
        if self.is_scalar:
            marks |= {at: INEXACT for at, value in enumerate(values) if not self._is_exact(value, cells[at])}
        return cells, marks

    def _converted_together(self, plains: Sequence[Value]) -> list[Any] | None:
        """Like ``value`` for each, in one call of msgspec. None if the caller has to read them one by one."""
        field = self.field
        if self._cls is None or field.type.limits:
            return None
        key = field.key
        try:
            stored = [it.get(key, *field.default) for it in plains] if field.default else [it[key] for it in plains]
            wanted: Any = self._cls | None if field.type.is_optional else self._cls
            values: list[Any] = msgspec.convert(stored, list[wanted])
        except KeyError, AttributeError, TypeError, ValueError, ArithmeticError, msgspec.ValidationError:
            return None
        return values

    def _are_cells(self, values: list[Any]) -> bool:
        """Whether these values of its class are their own exact cells. This spares most columns a call for each."""
        if self._cls is int:
            return (
                max(filter(None, values), default=0) < INTEGER_END
                and min(filter(None, values), default=0) >= -INTEGER_END
            )
        if self._cls is float:
            return all(value == value for value in values)  # NaN is not equal to itself
        return self._cls in (str, bool, bytes)

    def _is_exact(self, value: Any, cell: Cell) -> bool:
        if self._cls is None:
            return value is None or (value in self.field.type.choices and is_exact(value, cell))
        return (value is None or type(value) is self._cls) and is_exact(value, cell)

    def compared_cell(self, wanted: Any, is_limit: bool = False) -> Cell:
        """The cell with which SQLite tests a condition as Python would, or ``UNDECIDED``.

        A column that is not scalar only narrows a query down, since a text can equal the JSON of a list.
        """
        cls = type(wanted)
        if cls is str and self._cls is str and wanted.isascii():
            return wanted  # type: ignore[no-any-return]
        if cls is int and self._cls in (int, float):
            end = INTEGER_END if self._cls is int else _FLOAT_END
            return wanted if -end <= wanted < end else UNDECIDED  # type: ignore[no-any-return]
        if self._cls is not None:
            fits = cls is self._cls or wanted is None or (cls is float and self._cls is int)
        elif self.affinity:
            fits = cls is (str if self.affinity == "TEXT" else int) or wanted is None
        else:
            fits = cls in _PLAIN_SCALARS and not is_limit
        if not fits:
            return UNDECIDED  # type: ignore[no-any-return]
        cell = cell_of(wanted)
        return cell if is_exact(wanted, cell) else UNDECIDED


@lru_cache(OUTLINES_CACHED)
def stored_columns(model: OutlinedModel) -> dict[str, StoredColumn]:
    """Return the columns of a model, by the names of their fields."""
    fields = model.outline.type.fields[:FIELDS_MAX]
    return {field.name: StoredColumn(field, model.shape.at(field.key)) for field in fields}


def affinity_of(outline: TypeOutline) -> Affinity:
    if outline.kind != "choice":
        return _AFFINITIES.get(outline.kind, "")
    classes = {type(choice) for choice in outline.choices if choice is not None}
    return "TEXT" if classes == {str} else "INTEGER" if classes == {int} else ""


def _has_only_json(outline: TypeOutline) -> bool:
    """Whether its values are written as JSON without a conversion."""
    parts = (*outline.parts, *(field.type for field in outline.fields))
    return outline.kind in _JSON_KINDS and all(map(_has_only_json, parts))


TEXT_COLUMN = StoredColumn(FieldOutline("", "", TypeOutline("str")), REGISTER)  # compares like any column of texts
