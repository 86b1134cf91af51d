"""The queries of a client's table. They read the node's directory if that is possible, and else ask the member."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, overload

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import is_reserved
from gossamer.crdt.core.value import check_key
from gossamer.crdt.tables.api.rows import View
from gossamer.crdt.tables.api.unique import Unique, constraints_of
from gossamer.crdt.tables.audit import Audit
from gossamer.crdt.tables.listing import pack_record
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.searches import NotCurrent, Steps, run_steps
from gossamer.crdt.tables.table_reader import NOTHING_WRITTEN, Overlay, TableReader, Written
from gossamer.mesh.control.caller_thread import to_loop
from gossamer.mesh.control.client.connection import Connection
from gossamer.mesh.control.client.member_reads import MemberReads
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.requests.table_read_requests import GetRecord, TableRead
from gossamer.mesh.control.requests.table_requests import GivenTable, Target

if TYPE_CHECKING:
    from gossamer.crdt.mirror.lookup import Catalog
    from gossamer.crdt.mirror.mirror_database import Connection as SqliteConnection
    from gossamer.mesh.state.disk.mirror_reader import MirrorReader


def may_be_id(id: object) -> bool:
    """Whether a record can have this id. As on a node, any other is absent, and no error."""
    try:
        check_key(str.__str__(id) if isinstance(id, str) else id)
    except InvalidValue:
        return False
    return True


def _needs_await(operation: str, instead: str) -> TypeError:
    return TypeError(f"with asyncio, a client's table has no {operation}, which cannot be awaited: use `{instead}`")


class TableReads[Record]:
    """The base class of ``ClientTable``. The methods whose names end in ``at_once`` are for any thread."""

    def __init__(
        self,
        connection: Callable[[], Connection],
        memory: TableMemory,
        space: str,
        key: str,
        model: type[Record],
        index: str | Iterable[str],
        strict: bool | None,
        trash: bool | None,
        unique: Unique = (),
    ) -> None:
        self._connection = connection
        self._memory = memory
        self._space = space
        self._key = check_key(key)
        self._model = model_of(model)
        self._indexed = self._model.indexed(index)
        self._constraints = constraints_of(key, self._model, unique)
        self._unique = tuple(constraint.fields for constraint in self._constraints)
        self._strict = strict
        self._has_trash = trash
        self._outline = outline_of(self._model).encode()
        self._reader = TableReader(key, self._model, strict is not False)
        self._outlined = self._reader.described.outlined
        self._audit = memory.audits.setdefault(self._model, {}).setdefault((space, key), Audit())
        self._identity = (key, self._outlined, self._indexed, trash, self._unique)
        if trash:
            memory.trash_tables.add((space, key))
        if not is_reserved(key):  # each use of it raises, but statements about other tables must not
            memory.handles.setdefault(space, {})[key] = self
            for fields in self._unique:
                memory.unique.setdefault(space, {})[key, fields] = self

    @overload
    async def get(self, id: str, /) -> Record | None: ...
    @overload
    async def get[Other](self, id: str, /, default: Record | Other) -> Record | Other: ...
    async def get(self, id: str, /, default: Any = None) -> Any:
        """Return the record ``id``, or ``default`` if there is none."""
        packed = await self._packed(id)
        return default if packed is None else self._reader.unpacked(id, packed)

    async def where(self, /, **fields: Any) -> dict[str, Record]:
        """Return the records whose fields have these values, by id."""
        return await self.select(fields)

    async def select(
        self,
        where: Mapping[str, Any] | None = None,
        *,
        order: str | None = None,
        limit: int | None = None,
        offset: int = 0,
    ) -> dict[str, Record]:
        """Return the records that meet all conditions, by id. See ``Table.select``."""
        return await self._query(self._reader.select, self._model.query(where, order, limit, offset))

    async def count(self, where: Mapping[str, Any] | None = None) -> int:
        """Return the number of records that meet all conditions."""
        return await self._query(self._reader.count, self._model.query(where))

    async def sum(self, field: str, where: Mapping[str, Any] | None = None) -> Any:
        """Return the sum of ``field`` over the records that meet all conditions. See ``Table.sum``."""
        return await self._query(self._reader.sum, field, self._model.query(where))

    async def invalid(self) -> dict[str, str]:
        """Return the ids of the stored records that do not fit the model, each with the reason."""
        return await self._query(self._reader.invalid)

    if not TYPE_CHECKING:  # type checkers already report these uses, except that of the truth value

        def __bool__(self) -> bool:
            raise _needs_await("truth value", "await table.count() > 0")

        def __len__(self) -> int:
            raise _needs_await("len()", "await table.count()")

        def __contains__(self, id: object) -> bool:
            raise _needs_await("`in`", "await table.get(id) is not None")

        def __iter__(self) -> NoReturn:
            raise _needs_await("iteration", "await table.select()")

        def __getitem__(self, id: str) -> NoReturn:
            raise _needs_await("table[id]", "await table.get(id)")

        def __setitem__(self, id: str, record: Record) -> None:
            raise _needs_await("assignment", "await table.put(id, record)")

        def __delitem__(self, id: str) -> None:
            raise _needs_await("`del`", "await table.delete(id)")

    def __eq__(self, other: object) -> bool:
        if other is not self and isinstance(other, Mapping | TableReads):
            raise _needs_await("`==`", "await table.select() == records")
        return other is self

    __hash__ = object.__hash__

    async def _overlay(self, fields: Sequence[str]) -> Overlay:
        return await self._query(self._reader.overlay, fields)

    async def _before_write(self) -> None:
        """Let the open loops over this table keep the ids that it has now."""
        for rest in [*self._memory.later_ids] if self._memory.later_ids else ():
            if (rest.table._space, rest.table._key) == (self._space, self._key):
                rest.ids = await rest.table._query(rest.table._reader.ids, rest.after, None)
                self._memory.later_ids.discard(rest)

    def _written(self) -> Written:
        """The records that the caller has written, and that the member does not have yet."""
        return NOTHING_WRITTEN

    # -- by any way ----------------------------------------------------------------------------------------------------

    async def _packed(self, id: str) -> bytes | None:
        """Return the packed record ``id``, or None."""
        if not may_be_id(id):
            return None
        await self._memory.direct.give_way()
        with suppress(NotCurrent):
            return self._packed_at_once(id)
        if await self._share_if_possible():
            with suppress(NotCurrent):
                return self._packed_at_once(id)
        found = await self._read(partial(GetRecord, id=id))
        return pack_record(found[0]) if found else None

    async def _query[T](self, method: Callable[..., Steps[T]], *arguments: Any) -> T:
        """Run a method of ``_reader``."""
        await self._memory.direct.give_way()
        with suppress(NotCurrent):
            return self._query_at_once(method, arguments)
        if await self._share_if_possible():
            with suppress(NotCurrent):
                return self._query_at_once(method, arguments)
        return await self._query_member(method, arguments)

    # -- from the directory --------------------------------------------------------------------------------------------

    def _packed_at_once(self, id: str) -> bytes | None:
        """Raises ``NotCurrent``."""
        if type(id) is not str:
            raise NotCurrent

        def get(connection: SqliteConnection, catalog: Catalog) -> bytes | None:
            return catalog.lookup(self._key, self._outlined).get(connection, id)

        return self._mirror().read(get, is_short=True)

    def _query_at_once[T](self, method: Callable[..., Steps[T]], arguments: Sequence[Any], is_short: bool = False) -> T:
        """Raises ``NotCurrent``."""
        written = self._written()

        def query(connection: SqliteConnection, catalog: Catalog) -> T:
            answer = partial(catalog.lookup(self._key, self._outlined).answer, connection)
            return run_steps(method(self._audit, *arguments, written=written), answer)

        return self._mirror().read(query, is_short)

    def _mirror(self) -> MirrorReader:
        grant = self._memory.direct.grant(self._space)
        if self._identity not in grant.tables:
            raise NotCurrent
        return grant.reader

    def _is_shared(self) -> bool:
        """Whether the directory has the table's present rows."""
        try:
            self._mirror().read(lambda _, catalog: catalog.lookup(self._key, self._outlined), is_short=True)
        except NotCurrent:
            return False
        return True

    async def _share_if_possible(self) -> bool:
        return await self._memory.direct.is_possible(self._connection(), self._space) and await self._share()

    async def _share(self) -> bool:
        with self._memory.handling_refusals(self._space):
            return await self._memory.direct.share(self._connection(), self._target(), self._identity)

    # -- from the member -----------------------------------------------------------------------------------------------

    async def _query_member[T](self, method: Callable[..., Steps[T]], arguments: Sequence[Any]) -> T:
        await to_loop()
        member = MemberReads(self._connection(), self._target, self._outlined)
        with self._memory.handling_refusals(self._space):
            return await member.run(method(self._audit, *arguments, written=self._written()))

    def _target(self, views: dict[str, View] | None = None) -> Target:
        after = self._memory.latest_writes.get(self._space)
        trash = self._has_trash
        if trash is None and (self._space, self._key) in self._memory.trash_tables:
            trash = True  # the handle with the option may have sent no request, so the table may not store it yet
        options = (trash, views or {}, self._unique)
        return Target(self._space, self._key, self._outline, self._reader.is_strict, self._indexed, after, *options)

    def _given(self) -> GivenTable:
        """For a statement. The client decides what an unfit cell means, since it has the class."""
        return GivenTable(
            self._key, self._outline, self._indexed, is_strict=False, opened_strict=self._reader.is_strict
        )

    async def _read(self, request: Callable[..., TableRead]) -> Any:
        with self._memory.handling_refusals(self._space):
            return await self._connection().ask(request(table=self._target()))
