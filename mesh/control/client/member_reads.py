"""Answers the requests of a table's reader (``crdt.tables.searches``) by asking the client's member."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.columns import UNDECIDED, stored_columns
from gossamer.crdt.tables.flat import READ_TOGETHER
from gossamer.crdt.tables.listing import NO_ROWS, Listing, Row, pack_record, unpack_record
from gossamer.crdt.tables.model import stored_form
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.query import Range
from gossamer.crdt.tables.searches import Changes, Fetch, Found, Search, Steps
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.requests.table_read_requests import GetRecords, Scan, Select
from gossamer.mesh.control.requests.table_requests import Target


class MemberReads:
    """Reads one table. Raises the errors of ``Connection.ask``."""

    def __init__(self, connection: Connection, target: Callable[[], Target], model: OutlinedModel) -> None:
        self._connection = connection
        self._target = target
        self._model = model

    async def run[T](self, steps: Steps[T]) -> T:
        answer: Any = None
        while True:
            try:
                request = steps.send(answer)
            except StopIteration as end:
                return end.value  # type: ignore[no-any-return]
            match request:
                case Search():
                    answer = await self._search(request)
                case Fetch(ids):
                    answer = await self._fetch(ids)
                case Changes(since):
                    response = await self._connection.ask(Select(table=self._target(), limit=0, changed_since=since))
                    position, changed = response["changes"]
                    answer = (tuple(position), changed)

    async def _fetch(self, ids: Sequence[str]) -> Listing:
        rows = Listing()
        for at in range(0, len(ids), READ_TOGETHER):
            request = GetRecords(table=self._target(), ids=[*ids[at : at + READ_TOGETHER]])
            rows.add(_packed(await self._connection.ask(request)))
        return rows

    async def _search(self, search: Search) -> Found:
        fields = self._fields_of(search)
        answer = await self._connection.ask(Select(table=self._target(), **fields))
        if answer.get("is_large"):
            found = await self._scan(Scan(table=self._target(), **fields))
        else:
            result = Listing(answer["result"]) if fields["result"] == "records" else answer["result"]
            found = Found(result, Listing(answer["doubtful"]), answer["skipped"], answer["changed"])
            found.rewritten = answer["rewritten"]
        if type(found.result) is bytes:  # a sum beyond 64 bits
            found.result = unpack_record(found.result)
        elif search.summed is not None and type(found.result) is str:
            found.result = self._model.column_value(search.summed, found.result)
        return found

    def _fields_of(self, search: Search) -> dict[str, Any]:
        query = search.query
        sent = {name: wanted for name, wanted in query.conditions.items() if self._can_send(name, wanted)}
        withheld = [name for name in query.conditions if name not in sent]
        order = query.order
        if order is not None and order not in self._model.columns:
            withheld.append(order)
            order = None
        is_partial = search.is_partial or bool(withheld)
        if is_partial and search.summed is not None:
            withheld.append(search.summed)
        has_rows = search.result in ("records", "ids")
        return {
            # A count in place of a partial sum needs no field.
            "result": "records" if has_rows else "count" if is_partial else search.result,
            "field": search.summed or "",
            "equal": {name: stored_form(wanted) for name, wanted in sent.items() if type(wanted) is not Range},
            "ranges": {name: stored_form((it.low, it.high)) for name, it in sent.items() if type(it) is Range},
            "order": order,
            "is_descending": query.is_descending,
            "limit": query.end,
            "offset": query.offset,
            "only_ids": search.result == "ids",
            "after": search.after,
            "checked": (*search.checked, *withheld),
            "is_partial": is_partial,
            "without": tuple(search.without),
            "known_at": search.known_at,
        }

    def _can_send(self, name: str, wanted: Any) -> bool:
        """Whether the member would read this condition as it is meant."""
        column = stored_columns(self._model)[name]
        is_range = type(wanted) is Range
        try:
            for value in (wanted.low, wanted.high) if is_range else (wanted,):
                if value is not None and column.compared_cell(value, is_range) is UNDECIDED:
                    return False
                self._model.column_value(name, stored_form(value))
        except InvalidValue:
            return False
        return True

    async def _scan(self, request: Scan) -> Found:
        found = Found(NO_ROWS, NO_ROWS)
        async with aclosing(self._connection.stream(request)) as items:
            async for item in items:
                if type(item) is dict:  # also if it begins again at another member
                    result = Listing() if request.result == "records" else item["result"]
                    found = Found(result, Listing(), item["skipped"], item["changed"], Listing())
                else:
                    name, rows = item
                    getattr(found, name).add(rows)
        return found


def _packed(plains: Mapping[str, Value]) -> list[Row]:
    return [(id, pack_record(plain)) for id, plain in plains.items()]
