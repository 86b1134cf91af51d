"""How a table appears in SQL: the model through which it is read, and its columns."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, NamedTuple

from crdt.core.errors import InvalidValue
from crdt.core.value import Value
from crdt.tables.cells import Affinity
from crdt.tables.model import Model, PlainModel
from crdt.tables.outline import TypeOutline, outline_of
from crdt.tables.outlined_model import OutlinedModel
from crdt.typed.fields import TYPES_CACHED

ID_COLUMN = "_id"
_AFFINITIES: dict[str, Affinity] = {
    **dict.fromkeys(("int", "bool"), "INTEGER"),
    **dict.fromkeys(("float", "Decimal", "timedelta"), "REAL"),
    **dict.fromkeys(("str", "datetime", "date", "time", "UUID"), "TEXT"),
}


class TableModel(NamedTuple):
    """The arguments with which a table was opened."""

    model: Model | OutlinedModel
    index: tuple[str, ...] = ()  # type: ignore[assignment]
    is_strict: bool = False


class Column(NamedTuple):
    """A field. ``read`` takes it from a stored record, if the model's records lack it."""

    name: str
    type: Affinity
    read: Callable[[Value], Any] | None = None


@lru_cache(TYPES_CACHED)
def columns_of(model: PlainModel) -> list[Column]:
    """Return a column for each field of ``model``, in their order."""
    if isinstance(model, OutlinedModel):
        fields = model.outline.type.fields
        nested = {field.name: partial(model.field_value, field) for field in fields if field.name not in model.columns}
        return [Column(field.name, _affinity(field.type), nested.get(field.name)) for field in fields]
    assert isinstance(model, Model)
    affinities = {}
    with suppress(InvalidValue):  # an enum has a member that cannot be stored
        affinities = {field.name: _affinity(field.type) for field in outline_of(model).type.fields}
    return [Column(name, affinities.get(name, "")) for name in model.forms]


def _affinity(outline: TypeOutline) -> Affinity:
    if outline.kind != "choice":
        return _AFFINITIES.get(outline.kind, "")
    classes = {type(choice) for choice in outline.choices if choice is not None}
    return "TEXT" if classes == {str} else "INTEGER" if classes == {int} else ""
