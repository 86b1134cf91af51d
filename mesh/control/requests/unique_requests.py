"""The control requests that a client needs for ``unique=``, and for the duplicates that merges have made."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.crdt.core.errors import Duplicate
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.api.unique import Constraint, Fields
from gossamer.mesh.control.requests.state_requests import SpaceQuery
from gossamer.mesh.control.requests.table_read_requests import TableRead
from gossamer.mesh.control.requests.table_requests import Plain, TableWrite, has_space, opened
from gossamer.mesh.control.server import dispatch
from gossamer.mesh.core.control_request import ControlRequest, ControlStream
from gossamer.mesh.trust.policy import Need

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

IDS_TOGETHER = 1024  # in one item of a stream


class UniqueWrite(ControlRequest, frozen=True, dict=True, tag="table-unique-write"):
    """Wraps a write to a table that has ``unique``. Only clients of 0.9 send this form."""

    for_clients = True
    delays_stop = True

    write: msgspec.Raw

    @cached_property
    def _decoded(self) -> TableWrite:
        write = dispatch.decode(bytes(self.write), ())
        if not isinstance(write, TableWrite):
            raise ValueError("the request is not valid: it must contain a write to a table")
        return write

    async def need(self, node: CoreNode) -> Need:
        return await self._decoded.need(node)

    async def answer(self, node: CoreNode) -> Any:
        return await self._decoded.answer(node)


class FindHolders(TableRead, frozen=True, tag="table-holders"):
    """For each of ``records``, the ids of the stored ones that equal it in ``fields``."""

    fields: Fields
    records: list[Plain]

    @property
    def constraint(self) -> Constraint:
        return Constraint(self.table.key, self.table.model, self.fields)

    async def prepare(self, node: CoreNode, space: Space) -> None:
        await space._indexed_for([self.constraint])

    def read(self, rows: Rows, space: Space | None) -> Any:
        constraint = self.constraint
        wanted = [*map(constraint.values_of, self.records)]
        holders = constraint.holders(rows.doc, filter(None, wanted))
        return [[] if values is None else holders.get(values, []) for values in wanted]


class ListDuplicates(TableRead, ControlStream, frozen=True, tag="table-duplicates"):
    """A stream: None, and then the number and the attributes of each group. A large one takes several items."""

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        yield None  # also if it begins again at another member
        if self.table.after is None and not await has_space(node, self.table.space):
            return
        async with self.table.opened(node) as space:
            groups = await space._duplicates(self.table.constraints)
        for item in _items_of(groups):
            yield item


class ListDeclaredDuplicates(SpaceQuery, ControlStream, frozen=True, tag="declared-duplicates"):
    """Like ``ListDuplicates``, for all tables that SQL has declared. ``after`` is that of a ``Target``."""

    after: tuple[str, int] | None = None

    async def items(self, node: CoreNode) -> AsyncGenerator[Any]:
        yield None
        if self.after is None and not await has_space(node, self.space):
            return
        async with opened(node, self.space, self.after) as space:
            groups = await space._watchable().indexes.declared_duplicates()
        for item in _items_of(groups):
            yield item


def _items_of(groups: Iterable[Duplicate]) -> Iterator[list[Any]]:
    for number, group in enumerate(groups):
        for at in range(0, len(group.ids), IDS_TOGETHER):
            yield [number, group.rule, group.table, group.fields, group.ids[at : at + IDS_TOGETHER]]
