"""Chooses the fields that a query stores in the mirror, so that SQLite can scan them the next time.

Storing all fields from the start would slow down the loads and edits of every program. So only a query that reads all
records anyway stores its fields. The program has not asked for that, and so no answer may change: a field qualifies
only if its value follows from the stored record alone, and compares as its key does.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor, isfunction, ismemberdescriptor
from itertools import islice
from typing import Any

from gossamer.crdt.tables.cells import is_long
from gossamer.crdt.tables.mirror_table import MirrorTable
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.outline import has_validators, outline_of
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.query import Query, Range
from gossamer.crdt.tables.shape import without_none
from gossamer.crdt.tables.sql_tables import columns_of
from gossamer.crdt.typed.fields import TYPES_CACHED, factories_of

ROWS_MIN = 1000  # a smaller table is read in a few milliseconds
FIELDS_MAX = 32  # for each table; this bounds what scanned fields add to a write
SAMPLES = 16  # records that show whether a field usually has long texts
_COMPARISONS = ("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__")


def fields_to_store(
    table: MirrorTable, model: PlainModel, query: Query, summed: str | None, read: Callable[[list[str]], list[Any]]
) -> list[str]:
    """The fields that ``query`` should add to ``table``. ``summed`` is the field that it adds up, if any."""
    if table.summary.valid < ROWS_MIN or not query.conditions.keys().isdisjoint(table.summary.indexed):
        return []
    used = dict.fromkeys((*query.conditions, query.order, summed))
    lacking = [field for field in used if field is not None and field not in table.numbers]
    may_end_early = query.limit is not None and query.order not in lacking
    if not lacking or may_end_early:
        return []
    types = scannable_fields(model)
    fields = [field for field in lacking if field in types]
    if summed in fields and summed not in query.conditions and types[summed] not in ("int", "bool", "float"):
        fields.remove(summed)  # its amounts are only in the records
    if any(types[field] == "str" for field in fields):
        sample = read([*islice(table.ids([]), SAMPLES)])
        fields = [field for field in fields if not _is_mostly_long(sample, field)]
    left_out = [wanted for field, wanted in query.conditions.items() if field in lacking and field not in fields]
    if Range in map(type, left_out):
        return []  # ``Lookup`` then uses no scanned field
    if left_out:
        fields = [field for field in fields if field in query.conditions]
    return fields if len(table.summary.scanned) + len(fields) <= FIELDS_MAX else []


def _is_mostly_long(records: list[Any], field: str) -> bool:
    return 2 * sum(is_long(getattr(record, field)) for record in records) > len(records)


@lru_cache(TYPES_CACHED)
def scannable_fields(model: PlainModel) -> dict[str, str]:
    """The fields that qualify, each with the kind of its outline. The keys of decimals would cost three scans."""
    names = {column.name for column in columns_of(model) if column.type}
    if isinstance(model, OutlinedModel):
        outline = model.outline  # the node runs none of a client's code
    else:
        assert isinstance(model, Model)
        if not names or has_validators(model):
            return {}
        names = {name for name in names if is_plain(model, name)}
        outline = outline_of(model)
    types = {field.name: field.type.kind for field in outline.type.fields}
    return {name: kind for name, kind in types.items() if name in names and kind != "Decimal"}


def is_plain(model: Model, field: str) -> bool:
    """Whether no factory or property makes the values of ``field``, and no method of an enum compares them."""
    attribute = getattr_static(model.cls, field, None)
    is_property = isdatadescriptor(attribute) and not ismemberdescriptor(attribute)
    if is_property or isfunction(model.cls.__getattribute__) or field in factories_of(model.cls):
        return False
    choices = without_none(model.forms[field]).choices
    return not any(isfunction(getattr(type(choice), method)) for choice in choices for method in _COMPARISONS)
