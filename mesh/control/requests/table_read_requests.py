"""The control requests with which a client reads a table. See ``table_requests`` for their ``Target``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing, closing
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Literal

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.core.value import INT_MAX, INT_MIN, Value, check_key
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.columns import stored_columns
from gossamer.crdt.tables.flat import READ_TOGETHER, plain_records
from gossamer.crdt.tables.listing import PAGE_ROWS, Page, Row, pack_record
from gossamer.crdt.tables.model import stored_form
from gossamer.crdt.tables.query import Query, Range
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.searches import START, Changes, Fetch, Found, Position, Search
from gossamer.mesh.control.requests.state_requests import Key
from gossamer.mesh.control.requests.table_requests import (
    Count,
    Target,
    change_value,
    has_space,
    may_replace_models,
    optional,
)
from gossamer.mesh.control.session import PART_BYTES
from gossamer.mesh.core.control_request import ControlQuery, ControlStream
from gossamer.mesh.trust.policy import Need, space_need

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

SMALL_PARTS_MAX = 4  # an answer with more rows than fit these is streamed


class TableRead(ControlQuery, frozen=True, kw_only=True):
    """The base class of the requests that read a table."""

    table: Target

    async def need(self, node: CoreNode) -> Need:
        return space_need(self.table.space, "read")

    def read(self, rows: Rows, space: Space | None) -> Any:
        """Return the response. An unknown space is passed as None, and has no records."""
        raise NotImplementedError

    async def prepare(self, node: CoreNode, space: Space) -> None:
        """Do slow work in advance, which would otherwise block the event loop in ``read``."""

    async def answer(self, node: CoreNode) -> Any:
        if self.table.after is None and not await has_space(node, self.table.space):
            return self.read(self.table.rows(Document("empty")), None)  # opening it would make a misspelt name exist
        async with self.table.opened(node) as space:
            await self.prepare(node, space)
            return self.read(self.table.rows(space._doc), space)


class GetRecord(TableRead, frozen=True, tag="table-get"):
    """Read one record. The response is a list, which is empty if the record does not exist.

    ``with_names``: its ``ItemNames`` follow it.
    """

    id: str
    with_names: bool = False

    def read(self, rows: Rows, space: Space | None) -> Any:
        found = optional(rows.get(self.id))
        if found and self.with_names:
            found.append([*rows.existing(self.id).item_names.items()])
        return found


class GetRecords(TableRead, frozen=True, tag="table-get-many"):
    """Read several records. The response has those that exist, by id."""

    ids: list[Key]

    def read(self, rows: Rows, space: Space | None) -> Any:
        return _records(rows, [*map(check_key, self.ids)])


class GetAuthors(TableRead, frozen=True, tag="table-changed"):
    """Who last wrote each field of a record: a name and a time in ms, by field. None if there is no such record."""

    id: str

    def read(self, rows: Rows, space: Space | None) -> Any:
        if space is None or rows.get(self.id) is ABSENT:
            return None
        return {key: [space._name_of(actor), time_ms] for key, (actor, time_ms) in rows.authors(self.id).items()}


class IndexRead(TableRead, frozen=True, kw_only=True):
    """The base class of the requests that use the table's index."""

    async def prepare(self, node: CoreNode, space: Space) -> None:
        rows = self.table.rows(space._doc)
        if may_replace_models(node, self.table.space) or rows.key not in space._table_models():
            space._remember_model(rows.key, self.table.model, self.table.indexed, self.table.opened_strict)
        await space._indexed(rows)


class SearchRequest(IndexRead, frozen=True, kw_only=True):
    """A ``Search`` on the wire. ``limit`` includes the ``offset``."""

    result: Literal["records", "count", "sum"] = "records"
    field: str = ""
    equal: dict[str, Any] = {}  # noqa: RUF012 - msgspec copies it
    ranges: dict[str, tuple[Any, Any]] = {}  # noqa: RUF012
    order: str | None = None
    is_descending: bool = False
    limit: Count | None = None
    offset: Count = 0
    only_ids: bool = False
    after: str | None = None
    checked: tuple[str, ...] | None = ()  # a client of 0.9 sends None with ``changed_since``
    is_partial: bool = False
    without: tuple[str, ...] = ()
    known_at: Position | None = None

    def changes(self, rows: Rows, space: Space | None, since: Position) -> tuple[Position, Sequence[str] | None]:
        """Answer ``Changes``. Other processes know a log by a name that is new in each run of the node."""
        prefix = b"" if space is None else space._indexes.sharing.log_prefix
        log, number = since
        own = (log[len(prefix) :], number) if log.startswith(prefix) else START
        (log, number), ids = rows.index().answer(rows.doc, self.table.model, Changes(own))
        return START if space is None else (prefix + log, number), ids

    def changed(self, rows: Rows, space: Space | None) -> tuple[Sequence[str] | None, Iterable[Row]]:
        """The fields ``changed`` and ``rewritten`` of the answer."""
        if self.known_at is None or space is None:
            return (), ()
        _, ids = self.changes(rows, space, self.known_at)
        return ids, rows.index().answer(rows.doc, self.table.model, Fetch(ids)) if ids else ()

    def search(self, changed: Sequence[str] | None = ()) -> Search:
        """Raises ``InvalidValue``."""
        model = self.table.model
        conditions = {name: model.column_value(name, plain) for name, plain in self.equal.items()}
        for name, (low, high) in self.ranges.items():
            conditions[name] = Range(model.column_value(name, low), model.column_value(name, high))
        limit = None if self.limit is None else max(0, self.limit - self.offset)
        query = Query(conditions, self.order, self.is_descending, self.offset, limit)
        summed = self.field if self.result == "sum" and not self.is_partial else None
        checked = [*(self.checked or ())]
        for name in (*query.fields, *checked, *([] if summed is None else [summed])):
            if name not in stored_columns(model):
                raise InvalidValue(f"the model's schema has no column {name!r:.80}")
        result: Any = "ids" if self.only_ids and self.result == "records" else self.result
        without = [*dict.fromkeys((*self.without, *changed))] if changed else self.without
        return Search(result, query, summed, checked, self.is_partial, without, self.after)


class Select(SearchRequest, frozen=True, tag="table-select"):
    """Answered with the fields of a ``Found``. It has ``is_large`` instead if the rows need a ``Scan``.

    With ``changed_since``, the response has only ``changes``, which answers ``Changes``.
    """

    changed_since: Position | None = None

    def read(self, rows: Rows, space: Space | None) -> Any:
        if self.changed_since is not None:
            return {"changes": self.changes(rows, space, self.changed_since)}
        changed, rewritten = self.changed(rows, space)
        answer = partial(_small_answer, changed, rewritten)
        return rows.index().search(rows.doc, self.table.model, self.search(changed), answer)


class Scan(SearchRequest, ControlStream, frozen=True, tag="table-scan"):
    """A stream of one snapshot: the fields of a ``Found`` without its rows, and then pairs of a field and some rows."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        from gossamer.crdt.mirror import statement_run

        async with self.table.opened(node) as space:
            await self.prepare(node, space)
            stored = self.table.rows(space._doc)
            changed, rewritten = self.changed(stored, space)
            search = self.search(changed)
            snapshot, lookup = stored.index().snapshot(space._doc, self.table.model)
        with closing(snapshot.connection):
            found = lookup.search(statement_run.opened(snapshot), search)
            has_rows = search.result in ("records", "ids")
            yield {
                "result": [] if has_rows else _sent_total(found.result),
                "skipped": found.skipped,
                "changed": changed,
            }
            listings = {"rewritten": rewritten, "doubtful": found.doubtful, "result": found.result if has_rows else ()}
            for name, rows in listings.items():
                for part in _parts(rows):
                    yield [name, part]
                    await asyncio.sleep(0)


class ShareTable(IndexRead, frozen=True, tag="table-share"):
    """Let the caller read the table from the node's directory. ``unusable``: see ``Indexes.share``.

    The response is the name of the space's stream and the epoch of its file, or else whether to ask again next time.
    """

    unusable: tuple[int, int] | None = None

    async def answer(self, node: CoreNode) -> Any:
        if self.table.after is None and not await has_space(node, self.table.space):
            return True
        async with self.table.opened(node) as space:
            # Reads of the file would not keep a borrowed copy here, or warn that a private space may be incomplete.
            if not node._running("a read").spaces.opened.stays(space) or space._why_empty():
                return False
            await self.prepare(node, space)
            replica = space._watchable()
            if replica.writer.gate.pending:
                return True  # a read must not wait for the disk, so this node answers it
            epoch = replica.indexes.share(self.table.rows(space._doc).index(), self.unusable)
            return False if epoch is None else [replica.name, epoch]


class WatchTable(TableRead, ControlStream, frozen=True, tag="table-watch"):
    """A stream: None once the watch has begun, and then each change."""

    repeatable = False  # it would miss the changes in between

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        async with self.table.opened(node) as space:
            rows = self.table.rows(space._doc)
            async with aclosing(space._watch_table(rows.key, change_value)) as changes:
                yield None
                async for change in changes:
                    yield change


class FindLacking(TableRead, ControlStream, frozen=True, tag="table-lacking"):
    """A stream of the records that do not store the key ``field``: some at a time, by id."""

    field: Key

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        if self.table.after is None and not await has_space(node, self.table.space):
            return
        async with self.table.opened(node) as space:
            for plains in self.table.rows(space._doc).lacking(self.field):
                if plains:
                    yield plains
                await asyncio.sleep(0)


class ListTrash(TableRead, ControlStream, frozen=True, tag="trash-list"):
    """A stream of who deleted the records in the trash: a name and a time in ms, for some ids at a time."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        if self.table.after is None and not await has_space(node, self.table.space):
            return
        async with self.table.opened(node) as space:
            for part in self.table.rows(space._doc).deleted():
                if part:
                    yield {id: [space._name_of(actor), time_ms] for id, (actor, time_ms) in part.items()}
                await asyncio.sleep(0)


def _records(rows: Rows, ids: list[str]) -> dict[str, Value]:
    records: dict[str, Value] = {}
    for at in range(0, len(ids), READ_TOGETHER):
        part = ids[at : at + READ_TOGETHER]
        plains = plain_records(rows.doc, rows.key, part)
        records.update((id, plain) for id, plain in zip(part, plains, strict=True) if plain is not ABSENT)
    return records


def _parts(rows: Iterable[Row]) -> Iterator[Page]:
    part: Page = []
    size = 0
    for row in rows:
        part.append(row)
        size += len(row[-1])
        if size >= PART_BYTES or len(part) == PAGE_ROWS:
            yield part
            part = []
            size = 0
    if part:
        yield part


def _small_answer(changed: Sequence[str] | None, rewritten: Iterable[Row], found: Found) -> dict[str, Any]:
    answer: dict[str, Any] = {"skipped": found.skipped, "changed": changed}
    for name, value in (("rewritten", rewritten), ("doubtful", found.doubtful), ("result", found.result)):
        if not isinstance(value, Iterable):
            answer[name] = _sent_total(value)
            continue
        parts = [*islice(_parts(value), SMALL_PARTS_MAX + 1)]
        if len(parts) > SMALL_PARTS_MAX:
            return {"is_large": True}
        answer[name] = [row for part in parts for row in part]
    return answer


def _sent_total(total: Any) -> Any:
    """A count or a sum in its stored form. An integer that MessagePack cannot hold is packed like a record."""
    is_large = type(total) is int and not INT_MIN <= total <= INT_MAX
    return pack_record(total) if is_large else stored_form(total)
