"""How a table appears in SQL: the model through which it is read, its columns, and the parameters for them."""

from __future__ import annotations

import re
from collections.abc import Iterable, KeysView, Sequence, ValuesView
from functools import lru_cache
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.tables.cells import Affinity, Cell, cell_of
from gossamer.crdt.tables.columns import affinity_of
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.typed.fields import TYPES_CACHED

ID_COLUMN = "_id"
_JSON_OF_PARAMETER = re.compile(r"json\w*\s*\(\s*\?", re.IGNORECASE)
_COMPARED = r"""[]"`]?\s*([=!<>]+|is(\s+not)?)\s*\?"""  # with a parameter; it follows the name of a column


class TableModel(NamedTuple):
    """The arguments with which a table was opened."""

    model: Model | OutlinedModel
    index: tuple[str, ...] = ()  # type: ignore[assignment]
    is_strict: bool = True


class Column(NamedTuple):
    """A field."""

    name: str
    type: Affinity
    kind: str  # as in ``TypeOutline``


@lru_cache(TYPES_CACHED)
def columns_of(model: PlainModel) -> list[Column]:
    """Return a column for each field of ``model``, in their order."""
    types = {field.name: field.type for field in outlined(model).outline.type.fields}
    names = model.forms if isinstance(model, Model) else types  # the outline of a struct also has its tag
    return [Column(name, affinity_of(types[name]), types[name].kind) for name in names]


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
