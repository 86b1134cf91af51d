"""The control request that runs SQL for a client, a command or the page. ``sql_answer`` describes its items.

A live query is a series of these requests, each of which waits for a result other than the one before. So a member
needs no state for it in between, a slow reader skips results, and any member can take the next request.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, TypeAlias, cast

import msgspec

from gossamer.crdt import InvalidValue
from gossamer.crdt.mirror.sql_results import SqlResult
from gossamer.crdt.mirror.sql_tables import TableModel, columns_of, stored_tables
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.unfit import COMMAND_REMEDY, with_remedy
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.control.requests.state_requests import SpaceQuery
from gossamer.mesh.control.requests.table_requests import GivenTable, Target, has_space, may_replace_models, opened
from gossamer.mesh.control.session import PART_BYTES
from gossamer.mesh.core.control_request import ControlStream

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

Cell: TypeAlias = Any  # None, a number, a text or bytes

Overlays: TypeAlias = dict[str, dict[str, Any]]  # by table; see ``table_reader.Overlay``

PAUSE_S = 0.02  # before a further run of a live query, so that a burst of writes shares one

_encode = msgspec.msgpack.encode


class Seen(NamedTuple):
    """Hashes of a result's ``rows``, and of the ``state`` from which they were computed, or of an earlier one."""

    state: str
    rows: str


NOTHING_SEEN = Seen("", "")  # in the first request of a live query


class Found(NamedTuple):
    """A result, with the fields of a ``SqlAnswer`` in ``head``, and its rows packed into ``parts``."""

    result: SqlResult
    head: dict[str, Any]
    parts: list[bytes]


class SqlQuery(SpaceQuery, frozen=True, kw_only=True):
    """The base class of the requests that run a statement. With ``seen``, they wait for a result that differs.

    ``is_strict`` is None from a client, whose tables have that option. False reads all unfit cells as NULL.
    """

    strict_remedy: ClassVar[str] = COMMAND_REMEDY
    model_remedy: ClassVar[str] = (
        "open it with `client.table()`, or give `gossamer sql` the option --model {key}=MODULE:CLASS, which imports "
        "and so runs that module"
    )

    statement: str
    parameters: tuple[Cell, ...] = ()
    seen: Seen | None = None
    is_strict: bool | None = None

    @property
    def is_repeat(self) -> bool:
        return self.seen is not None and self.seen != NOTHING_SEEN

    async def run(
        self,
        node: CoreNode,
        tables: tuple[GivenTable, ...] = (),
        after: tuple[str, int] | None = None,
        overlays: Overlays | None = None,
    ) -> Found:
        """A table that is not in ``tables`` has the model that this node was last given. ``after``: see ``Target``.

        Raises the errors of ``Space.sql``.
        """
        if not tables and not await has_space(node, self.space):
            raise InvalidValue(f"this node has no space {self.space!r}")
        models = {table.key: _model_of(self.space, table) for table in tables}
        for key, overlay in (overlays or {}).items():
            if key not in models or not all(_is_row(row, models[key]) for row in overlay.values()):
                raise InvalidValue(f"the rows for the table {key!r:.80} do not match its model")
        async with opened(node, self.space, after) as space:
            try:
                found = await self._next_result(space, self._with_strictness(space, models), overlays)
            except InvalidValue as wrong:
                raise self._with_remedy(wrong, space, models) from None
            # Not after each run: a new model wakes live queries, so two of them would wake each other for ever.
            self._remember(node, space, tables, found.result)
            return found

    def _with_strictness(self, space: Space, models: dict[str, TableModel]) -> dict[str, TableModel]:
        """Unless the caller decides, a table is as strict as its app has opened it."""
        if self.is_strict is None:
            return models
        known = space._table_models()
        if not self.is_strict:
            return {key: given._replace(is_strict=False) for key, given in (known | models).items()}
        return {key: given._replace(is_strict=known.get(key, given).is_strict) for key, given in models.items()}

    async def _next_result(self, space: Space, models: dict[str, TableModel], overlays: Overlays | None) -> Found:
        if self.seen is None:
            state = _state_of(space)
            result = await space._sql(self.statement, self.parameters, models, overlays=overlays)
            parts, digest = await _packed(result)
            return self._found(space, models, result, Seen(state, digest), parts)
        if self.is_repeat:
            if self.seen.state == _state_of(space):
                # Running the query now is useless. One that reads the time would even give a new result each time.
                async with aclosing(space.watch()) as changes:
                    await anext(changes, None)
            await asyncio.sleep(PAUSE_S)
        state = _state_of(space)
        results = space._live(self.statement, self.parameters, models, is_repeat=self.is_repeat)
        async with aclosing(results):
            async for result in results:
                parts, digest = await _packed(result)
                if self.seen.rows != digest:
                    return self._found(space, models, result, Seen(state, digest), parts)
        raise Closed("the query", "its node has stopped, or has closed the space")

    def _found(
        self, space: Space, models: dict[str, TableModel], result: SqlResult, seen: Seen, parts: list[bytes]
    ) -> Found:
        head = _head(result, space._table_models() | models, seen)
        if warning := space._why_empty():
            head["why_empty"] = warning
        return Found(result, head, parts)

    def _remember(self, node: CoreNode, space: Space, tables: tuple[GivenTable, ...], result: SqlResult) -> None:
        """Keep the caller's models. A client sends all its tables, so those that it has not read only fill gaps."""
        known = space._table_models()
        may_replace = may_replace_models(node, self.space)
        for table in tables:
            is_read = table.key in result.unfit
            if table.key not in known or (is_read and may_replace):
                model = cast("OutlinedModel", _model_of(self.space, table).model)
                space._remember_model(table.key, model, table.index, table.opened_strict)

    def _with_remedy(self, wrong: InvalidValue, space: Space, models: dict[str, TableModel]) -> InvalidValue:
        """Add a remedy to "no such table": SQL cannot see a table without a model, even if it has records."""
        known = space._table_models() | models
        for key in stored_tables(space._doc):
            if key not in known and f"no such table: {key}.".casefold() in str(wrong).casefold():
                remedy = self.model_remedy.format(key=key)
                return InvalidValue(f"{wrong}. This node has no model for the table {key!r}: {remedy}")
        return wrong if self.is_strict is None else with_remedy(wrong, self.strict_remedy)


class Sql(SqlQuery, ControlStream, frozen=True, tag="sql"):
    """One result of a statement, in parts. ``overlays`` apply only without ``seen``."""

    tables: tuple[GivenTable, ...] = ()
    after: tuple[str, int] | None = None
    overlays: Overlays | None = None

    @property
    def delays_takeover(self) -> bool:  # type: ignore[override]
        return not self.is_repeat

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        yield None  # so the client can tell a member that ended during a long wait from one that did not take it
        _, head, parts = await self.run(node, self.tables, self.after, self.overlays)
        yield head
        for part in parts:
            yield part


class CopyTables(SpaceQuery, ControlStream, frozen=True, tag="sql-copy"):
    """One snapshot of all tables. The first item is a ``CopyPlan``. Each further one is a key, and a part of its rows.

    ``tables`` are those that the client has opened.
    """

    tables: tuple[GivenTable, ...] = ()
    after: tuple[str, int] | None = None

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        if not self.tables and not await has_space(node, self.space):
            raise InvalidValue(f"this node has no space {self.space!r}")
        models = {table.key: _model_of(self.space, table) for table in self.tables}
        async with (
            opened(node, self.space, self.after) as space,
            aclosing(space._watchable().indexes.statements.read_copy(models)) as batches,
        ):
            key = ""
            part = bytearray()
            async for batch in batches:
                if not isinstance(batch, tuple):
                    yield msgspec.to_builtins(batch)
                    continue
                next_key, rows = batch
                for row in rows:
                    if part and (next_key != key or len(part) >= PART_BYTES):
                        yield [key, bytes(part)]
                        part.clear()
                    key = next_key
                    part += _encode(row)
            if part:
                yield [key, bytes(part)]


def _model_of(space: str, table: GivenTable) -> TableModel:
    target = Target(space, table.key, table.outline, table.opened_strict, table.index)
    return TableModel(target.model, target.indexed, table.is_strict)


def _is_row(row: object, given: TableModel) -> bool:
    return row is None or (type(row) is list and len(row) == len(columns_of(given.model)))


def _state_of(space: Space) -> str:
    """Hash the vector clock of a space. Equal clocks mean equal values, on any member."""
    return hashlib.sha256(_encode(sorted(space.clock.items()))).hexdigest()


def _head(result: SqlResult, models: dict[str, TableModel], seen: Seen) -> dict[str, Any]:
    read = {key: models[key].model for key in sorted(result.unfit) if key in models}
    return {
        "columns": result.columns,
        "seen": seen,
        "left_out": {key: count for key, count in result.unfit.items() if count},
        "fields_read": result.fields_read,
        "unchecked": [key for key, it in read.items() if isinstance(it, OutlinedModel) and not it.outline.is_complete],
    }


async def _packed(result: SqlResult) -> tuple[list[bytes], str]:
    """Return the rows in parts, and a hash of the result. The loop gets a turn after each part."""
    digest = hashlib.sha256(_encode(result.columns))
    parts: list[bytes] = []
    part = bytearray()
    for row in result.rows:
        part += _encode(row)
        if len(part) >= PART_BYTES:
            digest.update(part)
            parts.append(bytes(part))
            part.clear()
            await asyncio.sleep(0)
    digest.update(part)
    return [*parts, bytes(part)], digest.hexdigest()
