"""How a table appears in SQL: the model through which it is read, its columns, and the parameters for them."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, KeysView, Sequence, ValuesView
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.cells import Affinity, Cell, cell_of
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import TypeOutline, outline_of
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.typed.fields import TYPES_CACHED

ID_COLUMN = "_id"
_JSON_OF_PARAMETER = re.compile(r"json\w*\s*\(\s*\?", re.IGNORECASE)
_COMPARED = r"""[]"`]?\s*([=!<>]+|is(\s+not)?)\s*\?"""  # with a parameter; it follows the name of a column
_AFFINITIES: dict[str, Affinity] = {
    **dict.fromkeys(("int", "bool"), "INTEGER"),
    **dict.fromkeys(("float", "Decimal", "timedelta"), "REAL"),
    **dict.fromkeys(("str", "datetime", "date", "time", "UUID"), "TEXT"),
}


class TableModel(NamedTuple):
    """The arguments with which a table was opened."""

    model: Model | OutlinedModel
    index: tuple[str, ...] = ()  # type: ignore[assignment]
    strict: bool | None = None


class Column(NamedTuple):
    """A field. ``read`` takes it from a stored record, if the model's records lack it."""

    name: str
    type: Affinity
    read: Callable[[Value], Any] | None = None
    kind: str = "any"  # as in ``TypeOutline``


@lru_cache(TYPES_CACHED)
def columns_of(model: PlainModel) -> list[Column]:
    """Return a column for each field of ``model``, in their order."""
    if isinstance(model, OutlinedModel):
        fields = model.outline.type.fields
        nested = {field.name: partial(model.field_value, field) for field in fields if field.name not in model.columns}
        return [Column(field.name, _affinity(field.type), nested.get(field.name), field.type.kind) for field in fields]
    assert isinstance(model, Model)
    types = dict.fromkeys(model.forms, TypeOutline("any"))
    with suppress(InvalidValue):  # an enum has a member that cannot be stored
        types |= {field.name: field.type for field in outline_of(model).type.fields}
    return [Column(name, _affinity(types[name]), kind=types[name].kind) for name in model.forms]


def _affinity(outline: TypeOutline) -> Affinity:
    if outline.kind != "choice":
        return _AFFINITIES.get(outline.kind, "")
    classes = {type(choice) for choice in outline.choices if choice is not None}
    return "TEXT" if classes == {str} else "INTEGER" if classes == {int} else ""


def parameter_cells(statement: str, parameters: Sequence[Any], models: Iterable[PlainModel]) -> tuple[Cell, ...]:
    """Convert the parameters of a statement about tables with these ``models``. Raises ``InvalidValue``.

    A list becomes one text of JSON. Other libraries take all parameters as a list, or expand it for ``IN``. So it is
    refused, instead of matching nothing, unless a function or a column of the statement can be meant for JSON.
    """
    listed = [[*value] if isinstance(value, KeysView | ValuesView | range) else value for value in parameters]
    has_list = any(isinstance(value, list | tuple | set | frozenset) for value in listed)
    if has_list and not _JSON_OF_PARAMETER.search(statement):
        nested = [column.name for model in models for column in columns_of(model) if not column.type]
        if not any(re.search(rf"\b{re.escape(name)}{_COMPARED}", statement, re.IGNORECASE) for name in nested):
            raise InvalidValue(
                "a list or a tuple is one parameter: pass each value as an argument of its own, or write "
                "`IN (SELECT value FROM json_each(?))`, or `json(?)` for a list as a whole"
            )
    return tuple(map(cell_of, listed))
