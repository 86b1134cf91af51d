"""The reads of a client's table in its blocking form. Those that the node's directory answers need no other thread."""

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from itertools import chain
from typing import Any, overload

from gossamer.crdt.tables.listing import Listing
from gossamer.crdt.tables.query import ALL
from gossamer.crdt.tables.searches import NotCurrent, Steps
from gossamer.mesh.control.client.table_memory import LaterIds
from gossamer.mesh.core.blocking import Blocking
from gossamer.transport.errors import Misuse

FIRST_IDS = 64  # a loop that ends within these reads no further ones


class BlockingReads[Record](Blocking):
    """Its methods mean what they do in a ``Table``."""

    __slots__ = ()

    def __getitem__(self, id: str) -> Record:
        packed = self._packed(id) if isinstance(id, str) else None
        if packed is None:
            raise KeyError(id)
        record: Record = self._live._reader.unpacked(id, packed)
        return record

    @overload
    def get(self, id: str, /) -> Record | None: ...
    @overload
    def get[Other](self, id: str, /, default: Record | Other) -> Record | Other: ...
    def get(self, id: str, /, default: Any = None) -> Any:
        packed = self._packed(id)
        return default if packed is None else self._live._reader.unpacked(id, packed)

    def __contains__(self, id: object) -> bool:
        return isinstance(id, str) and self._packed(id) is not None

    def __len__(self) -> int:
        return int(self._query(self._live._reader.count, ALL))

    def __bool__(self) -> bool:
        return bool(self._ids(None, 1))

    def __iter__(self) -> Iterator[str]:
        first = [*self._ids(None, FIRST_IDS).ids()]
        if len(first) < FIRST_IDS:
            return iter(first)
        rest = LaterIds(self._live, first[-1])
        self._live._memory.later_ids.add(rest)
        return chain(first, self._later(rest))

    def _later(self, rest: LaterIds) -> Iterator[str]:
        self._live._memory.later_ids.discard(rest)
        yield from (self._ids(rest.after, None) if rest.ids is None else rest.ids).ids()

    def __reversed__(self) -> Iterator[str]:
        return (row[0] for page in self._ids(None, None).pages(is_reversed=True) for row in reversed(page))

    def keys(self) -> KeysView[str]:
        return dict.fromkeys(self._ids(None, None).ids()).keys()

    def values(self) -> ValuesView[Record]:
        return self._query(self._live._reader.values)  # type: ignore[no-any-return]

    def items(self) -> ItemsView[str, Record]:
        return self._query(self._live._reader.items)  # type: ignore[no-any-return]

    def where(self, /, **fields: Any) -> dict[str, Record]:
        return self.select(fields)

    def select(
        self,
        where: Mapping[str, Any] | None = None,
        *,
        order: str | None = None,
        limit: int | None = None,
        offset: int = 0,
    ) -> dict[str, Record]:
        table = self._live
        return self._query(table._reader.select, table._model.query(where, order, limit, offset))  # type: ignore[no-any-return]

    def count(self, where: Mapping[str, Any] | None = None) -> int:
        table = self._live
        return self._query(table._reader.count, table._model.query(where), is_short=True)  # type: ignore[no-any-return]

    def sum(self, field: str, where: Mapping[str, Any] | None = None) -> Any:
        table = self._live
        return self._query(table._reader.sum, field, table._model.query(where))

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Mapping | BlockingReads):
            return self.select() == dict(other.items())
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]

    def _ids(self, after: str | None, limit: int | None) -> Listing:
        return self._query(self._live._reader.ids, after, limit)  # type: ignore[no-any-return]

    def _packed(self, id: str) -> bytes | None:
        table = self._live
        try:
            return table._packed_at_once(id)  # type: ignore[no-any-return]
        except NotCurrent:
            pass
        return self._call(table._packed, id)  # type: ignore[no-any-return]

    def _query[T](self, method: Callable[..., Steps[T]], *arguments: Any, is_short: bool = False) -> T:
        """A long query runs in the caller's thread too, where it holds up no other caller."""
        table = self._live
        try:
            return table._query_at_once(method, arguments, is_short)  # type: ignore[no-any-return]
        except NotCurrent:
            pass
        if self._call(table._share_if_possible):
            try:
                return table._query_at_once(method, arguments, is_short)  # type: ignore[no-any-return]
            except NotCurrent:
                pass
        return self._call(table._query_member, method, arguments)  # type: ignore[no-any-return]

    def _call(self, method: Callable[..., Any], *args: Any) -> Any:
        if self._thread.is_here():
            raise Misuse("a client's table cannot be used inside a call to a client, as by a validator: read it before")
        return self._do(method, *args)
