"""Converts the rows of an SQL result to dicts, or to instances of the caller's class."""

import base64
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from types import NoneType
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.mirror.sql_tables import ID_COLUMN
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.model import has_int_keys, stored_form
from gossamer.crdt.tables.shape import options_at, options_of, without_none
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.fields import written_key
from gossamer.crdt.typed.forms import Form
from gossamer.crdt.typed.hints import type_name
from gossamer.crdt.typed.packing import describe

_NESTED = ("list", "tuple", "dict", "structure", "model")


class SqlResult(NamedTuple):
    """The result of a statement. For each table that it reads, ``unfit`` counts the rows with a NULL for a bad cell."""

    columns: tuple[str, ...]
    rows: list[tuple[Cell, ...]]
    unfit: dict[str, int]
    fields_read: Mapping[str, tuple[str, ...]]  # by table


def shaped_rows(columns: Sequence[str], rows: Sequence[Sequence[Cell]], returns: Any = None) -> list[Any]:
    """Return dicts, or instances of ``returns``, whose fields are named like the columns. Raises ``InvalidValue``."""
    if returns is None or returns is dict:
        return [dict(zip(columns, row)) for row in rows]  # noqa: B905 - `strict` would double its time
    build = _builder(columns, returns)
    try:
        return [*map(build, rows)]
    except Exception as error:  # a validator of the application raises anything
        reason = str(error) if isinstance(error, Mismatch) else describe(error)
        raise InvalidValue(f"a row does not fit {type_name(returns)}: {reason}") from error


def _builder(columns: Sequence[str], returns: Any) -> Callable[[Sequence[Cell]], Any]:
    converter = converter_of(returns)
    root = converter.root
    fields = {field.name: field for field in root.fields if field.name}
    if not fields:
        raise InvalidValue(f"`returns` must be a class with named fields, such as a dataclass, got {returns!r:.80}")
    for name in columns:
        if name not in fields and name != ID_COLUMN:
            raise InvalidValue(
                f"{type_name(returns)} has no field {name!r:.80}: leave that column out, or rename it with AS to one "
                f"of {', '.join(fields)}"
            )
    keys = {name: written_key(root.cls, name) if root.kind == "model" else field.key for name, field in fields.items()}
    used = [(at, keys[name], _restorer(fields[name].form)) for at, name in enumerate(columns) if name in fields]
    is_positional = root.kind == "structure" and root.is_positional
    order = [field.key for field in root.fields if field.name][: len(used)]
    if is_positional and {*order} != {key for _, key, _ in used}:
        raise InvalidValue(f"the result needs a column for each field of {type_name(returns)}: {', '.join(fields)}")

    def build(row: Sequence[Cell]) -> Any:
        plain = {key: restore(row[at]) for at, key, restore in used}
        return converter.convert([plain[key] for key in order] if is_positional else plain)

    return build


def _restorer(form: Form) -> Callable[[Cell], Any]:
    """Return the function that turns a cell into the stored form of a field. It leaves wrong types to the model."""
    form = without_none(form)
    if form.kind == "custom":
        return _restorer(form.parts[0])
    if form.cls is bool or (form.choices and all(type(choice) is bool for choice in form.choices)):
        return lambda cell: bool(cell) if cell in (0, 1) else cell
    if form.cls is Decimal:
        return lambda cell: _decimal_text(cell) if type(cell) is float else cell
    if form.cls is timedelta:
        return lambda cell: stored_form(timedelta(seconds=cell)) if isinstance(cell, int | float) else cell
    if all(option.kind in _NESTED for option in (form.parts if form.kind == "union" else [form])):
        options = options_of(form)
        return lambda cell: _from_json(msgspec.json.decode(cell), options) if type(cell) is str else cell
    return lambda cell: cell


def _from_json(value: Any, options: list[Form]) -> Any:
    """Restore the durations, bytes and integer keys in decoded JSON. Models accept all other values as they are."""
    if type(value) is list:
        return [_from_json(item, options_at(options, index)) for index, item in enumerate(value)]
    if type(value) is dict:
        has_numbers = any(map(has_int_keys, options))
        return {
            int(key) if has_numbers else key: _from_json(entry, options_at(options, key))
            for key, entry in value.items()
        }
    classes = {option.cls for option in options} - {NoneType}
    if type(value) is str and classes == {bytes}:
        return base64.b64decode(value)
    return stored_form(timedelta(seconds=value)) if type(value) in (int, float) and classes == {timedelta} else value


def _decimal_text(value: float) -> str:
    """Round to the 15 digits that a float always keeps, so that the sum of 0.1 and 0.2 is 0.3."""
    return f"{value:.15g}"
