"""The requests behind the live page's Tables view. Cells are sent as formatted text, so JavaScript changes no value."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from datetime import datetime, time, timedelta
from itertools import islice
from typing import Annotated, Any, TypeAlias

import msgspec

from gossamer.crdt import Document
from gossamer.crdt.core.marks import DEFAULT_MARKS
from gossamer.crdt.mirror.index import Index
from gossamer.crdt.mirror.sql_tables import TableModel, columns_of, stored_tables
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.cells import cell_of
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.flat import plain_records
from gossamer.crdt.tables.listing import unpack_record
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.query import Query
from gossamer.crdt.tables.reading import ABSENT, ids_in
from gossamer.crdt.tables.searches import Found, Search
from gossamer.crdt.types.map import MapStore
from gossamer.mesh.base.excerpts import MORE, excerpt
from gossamer.mesh.control.requests.sql_requests import SqlQuery
from gossamer.mesh.control.requests.state_requests import Key, SpaceQuery
from gossamer.mesh.control.sql_answer import SqlAnswer
from gossamer.mesh.core.control_request import Limit, NotSo
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.observe.web.control import existing_space
from gossamer.mesh.extensions.observe.web.json_values import as_line
from gossamer.mesh.state.space import Space

CELL_CHARS = 300
COLUMNS_MAX = 60
TABLES_MAX = 1000
ROWS_IN_ONE_TURN = 25

Offset: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]
type Shown = tuple[str, dict[str, Any]]  # the id of a record, and its shortened fields


class SpaceTables(SpaceQuery, frozen=True, tag="space-tables"):
    """The tables of a space. ``columns`` are their names in SQL, or None if this node has no model for the table."""

    async def answer(self, node: CoreNode) -> Any:
        space = existing_space(node, self.space)
        models = space._table_models()
        keys = _table_keys(space)

        def columns(key: str) -> list[str] | None:
            return ["_id", *(column.name for column in columns_of(models[key].model))] if key in models else None

        return {"tables": [{"key": key, "columns": columns(key)} for key in keys[:TABLES_MAX]]}


class TableRecords(SpaceQuery, frozen=True, tag="table-records"):
    """``limit`` records of a table after the first ``offset``, with their stored fields. It needs no model."""

    table: Key
    offset: Offset = 0
    limit: Limit = 50

    async def answer(self, node: CoreNode) -> Any:
        space = existing_space(node, self.space)
        given = space._table_models().get(self.table)
        times = {} if given is None else _time_fields(given)

        def shown(id: str, plain: Any) -> Shown:
            fields = _with_sql_times(plain, times) if type(plain) is dict else {"(value)": plain}
            return id, {name: _shortened(value) for name, value in fields.items()}

        def shown_rows(found: Found) -> list[Shown]:
            return [shown(id, unpack_record(packed)) for id, packed in found.result]

        index = await _index_of(space, self.table, given)
        if given is not None and index is not None:
            search = Search("records", Query({}, offset=self.offset, limit=self.limit + 1))
            records = index.search(space._doc, outlined(given.model), search, shown_rows)
        else:
            records = []
            passed = 0
            async with aclosing(_batches_of(space._doc, self.table)) as batches:
                async for batch in batches:
                    wanted = batch[max(0, self.offset - passed) :][: self.limit + 1 - len(records)]
                    records += [shown(id, plain) for id, plain in wanted]
                    passed += len(batch)
                    if len(records) > self.limit:
                        break
            if not passed and self.table not in _table_keys(space):
                raise NotSo(f"the space {self.space!r} has no table {self.table!r}")
        stored = {name for _, fields in records for name in fields}
        declared = [] if given is None else [name for name in given.model.shape.fields if name in stored]
        names = [*declared, *sorted(stored.difference(declared))]
        rows = [(id, *map(fields.get, names[:COLUMNS_MAX])) for id, fields in records]
        return await _grid(("_id", *names), rows, self.limit) | {"offset": self.offset}


class TableCount(SpaceQuery, frozen=True, tag="table-count"):
    """The number of records in a table. Without a model it reads them all, so the page seldom asks for it."""

    table: Key

    async def answer(self, node: CoreNode) -> Any:
        space = existing_space(node, self.space)
        index = await _index_of(space, self.table, space._table_models().get(self.table))
        if index is not None:
            return index.count(space._doc)
        return sum([len(batch) async for batch in _batches_of(space._doc, self.table)])


class SqlPreview(SqlQuery, frozen=True, tag="sql-preview"):
    """``limit`` rows of a statement after the first ``offset``, the ``count`` of all, and the ``warnings``.

    See ``SqlQuery`` for ``seen``.
    """

    strict_remedy = 'Tick "Read invalid values as NULL" to run it anyway'
    model_remedy = "it learns that when its program or one of its clients uses the table"

    is_strict: bool | None = True
    offset: Offset = 0
    limit: Limit = 50

    async def answer(self, node: CoreNode) -> Any:
        result, head, _ = await self.run(node)
        grid = await _grid(result.columns, result.rows[self.offset :], self.limit)
        answer = SqlAnswer()
        answer.take(head)
        warnings = [text for _, text in answer.warnings()]
        return grid | {"offset": self.offset, "count": len(result.rows), "seen": head["seen"], "warnings": warnings}


async def _index_of(space: Space, table: str, given: TableModel | None) -> Index | None:
    """Return the SQLite copy of a table once it is built, or None if it has no model or no records."""
    if given is None or space._doc.find((table,), MapStore) is None:
        return None
    rows = Rows(space._doc, table, given.model, given.index)
    await space._indexed(rows)
    return rows.index()


async def _batches_of(doc: Document, table: str) -> AsyncGenerator[list[tuple[str, Any]]]:
    """Yield the ids and plain values of a table's records in order, a few in each turn of the event loop."""
    ids = ids_in(doc, table)
    while some := list(islice(ids, ROWS_IN_ONE_TURN)):
        plains = plain_records(doc, table, some)
        yield [(id, plain) for id, plain in zip(some, plains, strict=True) if plain is not ABSENT]
        await asyncio.sleep(0)


def _table_keys(space: Space) -> list[str]:
    return sorted({*stored_tables(space._doc), *_tables_of_defaults(space._doc), *space._table_models()})


def _tables_of_defaults(doc: Document) -> list[str]:
    """Return the keys whose defaults are records. Until its first write, nothing else marks such a table."""
    marks = doc.find((DEFAULT_MARKS,), MapStore)
    keys = []
    for key in islice(() if marks is None else marks.keys_in_order(), TABLES_MAX):
        if doc.find((key,), MapStore) is not None:
            first = plain_records(doc, key, [*islice(ids_in(doc, key), ROWS_IN_ONE_TURN)])
            if {type(plain) for plain in first if plain is not ABSENT} == {dict}:
                keys.append(key)
    return keys


def _time_fields(given: TableModel) -> dict[str, Any]:
    """Return the classes of the fields that hold times or durations, by their stored keys."""
    with suppress(ValueError, OverflowError, TypeError):  # a default, a limit or an enum has no outline
        outline = outline_of(given.model) if isinstance(given.model, Model) else given.model.outline
        return {
            field.key: field.type.cls for field in outline.type.fields if field.type.cls in (datetime, time, timedelta)
        }
    return {}


def _with_sql_times(record: dict[str, Any], times: dict[str, Any]) -> dict[str, Any]:
    """Return ``record`` with its times as SQL compares them, since users copy them into conditions."""
    converted = dict(record)
    for key in times.keys() & record.keys():
        with suppress(msgspec.ValidationError):  # None, and a value that does not fit, are shown as stored
            converted[key] = cell_of(msgspec.convert(record[key], times[key]))
    return converted


async def _grid(names: Sequence[str], rows: Sequence[Sequence[Any]], limit: int) -> dict[str, Any]:
    shown = [row[:COLUMNS_MAX] for row in rows[:limit]]
    columns = [
        {"name": _cell(name), "is_number": _are_numbers([row[at] for row in shown])}
        for at, name in enumerate(names[:COLUMNS_MAX])
    ]
    cells = []
    for row in shown:
        cells.append([*map(_cell, row)])
        if len(cells) % ROWS_IN_ONE_TURN == 0:
            await asyncio.sleep(0)
    hidden = len(names) - len(columns)
    return {"columns": columns, "rows": cells, "has_more": len(rows) > limit, "hidden_columns": hidden}


def _are_numbers(values: list[Any]) -> bool:
    kinds = {type(value) for value in values if value is not None}
    return bool(kinds) and kinds <= {int, float}


def _shortened(value: Any) -> Any:
    """A number as it is, and any other value as its cell, so that large records are not kept."""
    return value if type(value) in (int, float) else _cell(value)


def _cell(value: Any) -> str | None:
    if value is None:
        return None
    if isinstance(value, str):
        return value if len(value) <= CELL_CHARS else value[: CELL_CHARS - 1] + MORE
    if type(value) in (int, float):
        return repr(value)
    beginning, is_cut = excerpt(value, CELL_CHARS)
    return as_line(beginning) + (MORE if is_cut else "")
