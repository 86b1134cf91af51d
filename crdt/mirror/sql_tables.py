"""How a table appears in SQL: the model through which it is read, its columns, and the parameters for them."""

from collections.abc import Iterable, KeysView, Sequence, ValuesView
from functools import lru_cache
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.sql_lists import Use, list_cell, uses_of
from gossamer.crdt.tables.cells import Affinity, Cell, cell_of
from gossamer.crdt.tables.columns import affinity_of
from gossamer.crdt.tables.declared_names import CATALOG, was_declared
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.typed.fields import TYPES_CACHED
from gossamer.crdt.types.map import MapStore

ID_COLUMN = "_id"
_LISTS = (list, tuple, set, frozenset, KeysView, ValuesView, range)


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


def stored_tables(doc: DocumentWriter) -> list[str]:
    """Return the keys under which a table with a class has written records that still exist."""
    keys = (key for key in doc._root.live_keys() if key != CATALOG and not was_declared(doc, key))
    return sorted(key for key in keys if doc.find((TABLE_MARKS + key,), MapStore) is not None)


def parameter_cells(statement: str, parameters: Sequence[Any], models: Iterable[PlainModel]) -> tuple[Cell, ...]:
    """Convert the parameters of a statement about tables with these ``models``. Raises ``InvalidValue``.

    A list becomes one text of JSON. Other libraries take all parameters as a list, or expand it for ``IN (?)``. So it
    is refused, instead of matching nothing, wherever the statement does not take a list or JSON.
    """
    uses = uses_of(statement) if parameters else ()
    cells = []
    for position, value in enumerate(parameters):
        if type(value) not in (str, int) and isinstance(value, _LISTS):
            models = [*models]
            cells.append(_cell_of_list(value, [use for use in uses if use.position == position], models))
        else:
            cells.append(cell_of(value))
    for use in uses:
        if use.role == "in" and use.position < len(cells):
            cell = cells[use.position]
            if not (type(cell) is str and cell.startswith("[")):  # a member gets a client's list as JSON
                raise InvalidValue(
                    f"`IN ?` takes a list, got {parameters[use.position]!r:.80}: write `= ?` for one value"
                )
    return tuple(cells)


def _cell_of_list(items: Any, uses: Sequence[Use], models: Sequence[PlainModel]) -> Cell:
    for use in uses:
        if use.role == "value" and not any(_may_hold_json(model, use.compared) for model in models):
            raise InvalidValue(
                "a list or a tuple is one parameter: pass each value as an argument of its own, or write `IN ?` "
                "without parentheses, or `json(?)` for a list as a whole"
            )
    if any(use.role in ("in", "each") for use in uses):
        return list_cell(items)
    return cell_of([*items] if isinstance(items, KeysView | ValuesView | range) else items)


def _may_hold_json(model: PlainModel, names: Sequence[str]) -> bool:
    return any(not column.type and column.name.lower() in names for column in columns_of(model))
