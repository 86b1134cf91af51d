"""The control requests with which a client writes a table, and what they share with ``table_read_requests``.

Records travel as plain values. The node does not have the client's model, so each request carries an outline of it
(``crdt.tables.outline``).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager
from datetime import datetime
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.core.marks import is_reserved
from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.api.rows import Rows, View
from gossamer.crdt.tables.api.unique import Constraint, Fields, constraints_of
from gossamer.crdt.tables.change import PlainChange
from gossamer.crdt.tables.edits import sources_of
from gossamer.crdt.tables.outlined_model import OutlinedModel, outlined_model
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.trash import check_time
from gossamer.mesh.base.errors import AnswerLost, SpaceNotReady
from gossamer.mesh.base.write_id import ReceiptExpired, WriteId
from gossamer.mesh.control.requests.state_requests import Key
from gossamer.mesh.control.server.attach import clients_of
from gossamer.mesh.control.session import pack, unpack
from gossamer.mesh.core.control_request import ControlRequest, Name, Seconds
from gossamer.mesh.trust.policy import Need, space_need
from gossamer.mesh.trust.statements import is_own_space
from gossamer.transport.identity import Origin

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.state.space import Space

Plain: TypeAlias = dict[str, Any]
ItemNames: TypeAlias = list[tuple[tuple[str, ...], list[tuple[str, int, int]]]]  # by the path of each list in a record
Count: TypeAlias = Annotated[int, Meta(ge=0)]

CATCH_UP_S = 5.0  # how long a member waits for a write that the client has made at another one; as for `confirm`
EXPIRED_IN_ONE_TURN = 1024  # records deleted before the event loop runs again
WAIT_MAX_S = 86_400.0  # for a turn, however long the client's timeout is
UNKNOWN_OUTCOME = "The write may or may not have been applied. Read the table before you retry it"


class GivenTable(msgspec.Struct, frozen=True):
    """A table that a statement may read, with the outline of its caller's model.

    ``is_strict`` applies to this statement. ``opened_strict`` is the option of a client's handle, as in ``Target``.
    """

    key: Key
    outline: bytes
    index: tuple[str, ...] = ()
    is_strict: bool = True
    opened_strict: bool | None = None


class Target(msgspec.Struct, frozen=True):
    """The table that a request addresses. ``after`` is the actor and sequence number of the client's latest write.

    ``views`` has those records of a write that the client's model shows otherwise than the outline does.
    """

    space: Name
    key: Key
    outline: bytes
    opened_strict: bool | None  # the node remembers it for commands and the page. An outdated client omits it
    index: tuple[str, ...] = ()
    after: tuple[str, int] | None = None
    has_trash: bool | None = None
    views: dict[str, View] = {}
    unique: tuple[Fields, ...] = ()

    @property
    def model(self) -> OutlinedModel:
        """Build the model from its outline. Raises ``InvalidValue``."""
        if is_reserved(self.key):
            raise InvalidValue(f"the key {self.key!r} is reserved for gossamer: give the table another name")
        return outlined_model(self.outline)

    @property
    def indexed(self) -> tuple[str, ...]:
        return tuple(name for name in self.index if name in self.model.columns)

    @property
    def constraints(self) -> tuple[Constraint, ...]:
        """Raises ``InvalidValue``."""
        return constraints_of(self.key, self.model, self.unique) if self.unique else ()

    def rows(self, doc: Document) -> Rows:
        """Return the table's rows. Raises ``InvalidValue``, and ``TypeClash`` if the key holds another type."""
        return Rows(doc, self.key, self.model, self.indexed, self.has_trash, views=self.views, unique=self.constraints)

    @asynccontextmanager
    async def opened(self, node: CoreNode) -> AsyncIterator[Space]:
        async with opened(node, self.space, self.after) as space:
            has_options = self.has_trash or self.unique
            if has_options and may_replace_models(node, self.space) and not is_own_space(self.space):
                self.store_options(space)
            yield space

    def store_options(self, space: Space) -> None:
        """A client opens a table without a request, so each of its requests has the options."""
        if self.has_trash:
            space._enable_trash(self.rows(space._doc).key)
        space._indexes.statements.models.note_constraints(self.constraints, is_own=False)


@asynccontextmanager
async def opened(node: CoreNode, name: str, after: tuple[str, int] | None) -> AsyncIterator[Space]:
    """The space, once this member has fetched it, and has the client's own writes. Raises ``SpaceNotReady``."""
    async with node._borrow(name) as space:
        await space._ready_once(is_resumed=clients_of(node).has_taken_over)
        if after is not None and after[0] != space._doc.actor:
            await _catch_up(node, space, *after)
        yield space


async def has_space(node: CoreNode, name: str) -> bool:
    """Whether the space exists. A node that an app has just started for itself first learns which ones the mesh has."""
    if not node._has_space(name) and clients_of(node).is_attached:
        async with opened(node, "main", None):
            pass
    return node._has_space(name)


def may_replace_models(node: CoreNode, space: str) -> bool:
    """Whether the caller may write ``space``. A remembered model decides what others read, so it takes that right."""
    guard = node._running("a read").guard
    return guard is None or guard.actor == node.id or guard.allows(guard.actor, space_need(space, "write"))


async def _catch_up(node: CoreNode, space: Space, actor: str, seq: int) -> None:
    writer = Origin.parse(actor).node
    if writer == node.id:
        return
    if not await node._running("a read").progress.wait_until(lambda: space._doc._count(actor) >= seq, CATCH_UP_S):
        raise SpaceNotReady(space.name, [writer], lambda _: space._name_of(actor))


def change_value(change: PlainChange) -> list[Any]:
    return [change.id, optional(change.old), optional(change.new), change.member, change.local]


def optional(plain: Value) -> list[Value]:
    return [] if plain is ABSENT else [plain]


# -- writing ---------------------------------------------------------------------------------------------------------


class TableWrite(ControlRequest, frozen=True, kw_only=True):
    """The base class of the requests that write a table, under the key of this member.

    The answer comes once the write is on its disk. It has the ``result``, and the ``after`` for the client's next
    request. It is None if the record does not exist. With a ``write_id``, the client may send it to this member again.

    It raises ``TimeoutError`` if a transaction keeps the turn of its space for ``wait_s``.
    """

    for_clients = True
    delays_stop = True

    table: Target
    write_id: WriteId | msgspec.UnsetType = msgspec.UNSET
    wait_s: Seconds = 10.0

    @property
    def targets(self) -> list[Target]:
        """All tables that it writes."""
        return [self.table]

    async def need(self, node: CoreNode) -> Need:
        return space_need(self.table.space, "write")

    def write(self, rows: Rows, space: Space) -> Any:
        """Make the change, and return the result. Raises ``KeyError`` if the record does not exist."""
        raise NotImplementedError

    def in_turn(self, node: CoreNode, space: Space) -> AbstractAsyncContextManager[None]:
        """Return the block in which it may change the document."""
        return clients_of(node).turns.of(self.table.space).for_write(self.wait_s)

    def is_read_next(self, space: Space) -> bool:
        """Whether to publish the rows at once, because a client will probably read them."""
        return space._indexes.sharing.count_write()

    async def write_once(self, node: CoreNode, space: Space) -> Any:
        """Like ``write``, unless an earlier try of this request has made the change."""
        receipt = _Receipt(node, space, self)
        if not receipt.exists:
            async with self.in_turn(node, space):
                receipt = _Receipt(node, space, self)  # an earlier try may have waited for the turn too
                if not receipt.exists:
                    receipt.store(partial(self.write, self.table.rows(space._doc), space))
        return receipt.result

    async def answer(self, node: CoreNode) -> Any:
        node._protect(self.table.space)
        async with self.table.opened(node) as space:
            await space._indexed_for([constraint for target in self.targets for constraint in target.constraints])
            try:
                result = await self.write_once(node, space)
            except KeyError:
                return None
            space._remember_model(self.table.key, self.table.model, self.table.indexed, self.table.opened_strict)
            doc = space._doc
            after = [doc.actor, doc._count(doc.actor)]
            await space.flush()
            if self.is_read_next(space):
                space._indexes.publish()
        return {"result": result, "after": after}


class _Receipt:
    """The ``result`` of a write, which ``exists`` already if an earlier try has made it. Raises ``AnswerLost``."""

    def __init__(self, node: CoreNode, space: Space, request: TableWrite) -> None:
        self._space = space
        self._receipts = node._running("a write").spaces.receipts
        self._id = request.write_id
        try:
            stored = None if self._id is msgspec.UNSET else self._receipts.result_of(self._id)
        except ReceiptExpired:
            raise AnswerLost(node.id, f"a write to {request.table.key}", UNKNOWN_OUTCOME) from None
        self.exists = stored is not None
        self.result: Any = None if stored is None else unpack(stored)

    def store(self, write: Callable[[], Any]) -> None:
        """Call ``write``, and keep its result. If the request has an id, both reach the disk in one commit."""

        def packed_result() -> bytes:
            self.result = write()
            return pack(self.result)

        with self._space._client_write():
            if self._id is msgspec.UNSET:
                self.result = write()
            else:
                self._receipts.store(self._id, packed_result)


class LongRemoval(TableWrite, frozen=True):
    """The base class of the writes that remove records in steps. The result is their number."""

    def steps(self, rows: Rows) -> Iterator[int]:
        """Yield the number of records that each step has removed."""
        raise NotImplementedError

    async def write_once(self, node: CoreNode, space: Space) -> int:
        """A retry removes the rest, and adds their number to that in the receipt."""
        receipt = _Receipt(node, space, self)
        steps = self.steps(self.table.rows(space._doc))
        while True:
            async with self.in_turn(node, space):
                try:
                    receipt.store(lambda: (receipt.result or 0) + next(steps))
                except StopIteration:
                    return receipt.result or 0
            await space.flush()  # so that the backlog of writes does not fill up
            await asyncio.sleep(0)


class PutRecords(TableWrite, frozen=True, tag="table-put"):
    """Store these records by id."""

    records: dict[str, Plain]

    def write(self, rows: Rows, space: Space) -> None:
        rows.update(self.records)


class AddRecord(TableWrite, frozen=True, tag="table-add"):
    """Store a record under a new id, which is the result."""

    record: Plain

    def write(self, rows: Rows, space: Space) -> str:
        return rows.add(self.record)


class DeleteRecord(TableWrite, frozen=True, tag="table-delete"):
    """Delete a record. With ``returns_record``, the result is its last version."""

    id: str
    returns_record: bool | msgspec.UnsetType = msgspec.UNSET

    def write(self, rows: Rows, space: Space) -> Any:
        last = rows.get(self.id) if self.returns_record is True else None
        rows.delete(self.id)
        return last


class ClearTable(TableWrite, frozen=True, tag="table-clear"):
    """Delete all records."""

    def write(self, rows: Rows, space: Space) -> None:
        rows.clear()


class DeclareRecords(TableWrite, frozen=True, tag="table-defaults"):
    """Declare these initial records by id."""

    records: dict[str, Plain]

    def write(self, rows: Rows, space: Space) -> None:
        rows.declare(self.records)


class EditDetails(msgspec.Struct, frozen=True):
    """The record as it was stored when an edit ``read`` it, and the result of ``kept_items``."""

    read: Any
    kept_items: list[tuple[Count, Count]]
    item_names: ItemNames | None = None

    def apply(self, rows: Rows, id: str, base: Plain, record: Plain) -> None:
        sources = sources_of(self.kept_items, base, record)
        names = None if self.item_names is None else dict(self.item_names)
        rows.edit_copy(id, self.read, base, record, sources, names)


class SaveRecord(TableWrite, frozen=True, tag="table-save"):
    """Write the difference between two versions. The result is the change."""

    id: str
    base: Plain
    record: Plain

    def write(self, rows: Rows, space: Space) -> Any:
        return _own_change(space, self.id, *rows.save(self.id, self.base, self.record))


class RevertChange(TableWrite, frozen=True, tag="table-revert"):
    """Undo the change from ``before`` to ``after``. The result is the change that this makes."""

    id: str
    before: Plain | None
    after: Plain | None

    def write(self, rows: Rows, space: Space) -> Any:
        return _own_change(space, self.id, *rows.revert(self.id, self.before, self.after))


class ExpireRecords(LongRemoval, frozen=True, tag="table-expire"):
    """Remove the records before an id, or with ``is_time`` before a time in ISO 8601."""

    before: Key
    is_time: bool = False

    def steps(self, rows: Rows) -> Iterator[int]:
        ids = rows.earlier_ids(datetime.fromisoformat(self.before) if self.is_time else self.before)
        for at in range(0, len(ids), EXPIRED_IN_ONE_TURN):
            yield rows.expire(ids[at : at + EXPIRED_IN_ONE_TURN])


class FillField(TableWrite, frozen=True, tag="table-fill"):
    """Store these values by id under the key ``field``, where that is still missing. The result is their number."""

    field: Key
    values: dict[str, Any]

    def write(self, rows: Rows, space: Space) -> int:
        return rows.fill(self.field, self.values)


class RecordWrite(msgspec.Struct, frozen=True, array_like=True):
    """A write to the record ``id``. ``table`` counts the tables of its batch, from 0."""

    table: Count
    id: str


class BatchPut(RecordWrite, frozen=True, tag="put"):
    record: Plain

    def apply(self, rows: Rows) -> None:
        rows.put(self.id, self.record)


class BatchSave(RecordWrite, frozen=True, tag="save"):
    base: Plain
    record: Plain

    def apply(self, rows: Rows) -> None:
        rows.save(self.id, self.base, self.record)


class BatchDelete(RecordWrite, frozen=True, tag="delete"):
    def apply(self, rows: Rows) -> None:
        rows.delete(self.id)


BatchWrite: TypeAlias = BatchPut | BatchSave | BatchDelete


def _runs(writes: list[BatchWrite]) -> Iterator[list[Any]]:
    """Split ``writes`` into runs of one kind, for different records of one table."""
    for _, alike in groupby(writes, lambda write: (type(write), write.table)):
        run: dict[str, BatchWrite] = {}
        for write in alike:
            if write.id in run:
                yield [*run.values()]
                run = {}
            run[write.id] = write
        yield [*run.values()]


def _apply_run(rows: Rows, run: list[Any]) -> None:
    """Puts and deletes are quicker together. Raises ``KeyError`` with the id of a record that does not exist."""
    if type(run[0]) is BatchPut:
        rows.put_all({write.id: write.record for write in run})
    elif type(run[0]) is BatchDelete:
        rows.delete_all([write.id for write in run])
    else:
        for write in run:
            try:
                write.apply(rows)
            except KeyError:
                raise KeyError(write.id) from None


class WriteBatch(TableWrite, frozen=True, tag="table-batch"):
    """Make ``writes`` as one change, in ``table`` and the ``others``. All are in the space of ``table``.

    The result is None. If a record does not exist, it is the index of that write, and nothing is written.
    """

    others: list[Target]
    writes: list[BatchWrite]

    def __post_init__(self) -> None:
        if any(other.space != self.table.space for other in self.others):
            raise ValueError("the tables of a batch must be in one space")

    @property
    def targets(self) -> list[Target]:
        return [self.table, *self.others]

    def write(self, rows: Rows, space: Space) -> int | None:
        tables = [rows, *(other.rows(space._doc) for other in self.others)]
        done = 0
        try:
            with space.transaction(), ExitStack() as checks:
                # Only the outcome has to be unique, so that records can swap their values.
                for number, table in enumerate(tables):
                    checks.enter_context(table.unique_at_end(it.id for it in self.writes if it.table == number))
                unchecked = [table.unchecked() for table in tables]
                for run in _runs(self.writes):
                    _apply_run(unchecked[run[0].table], run)
                    done += len(run)
        except KeyError as missing:
            return done + [write.id for write in self.writes[done:]].index(missing.args[0])
        for other in self.others:
            other.store_options(space)
            space._remember_model(other.key, other.model, other.indexed, other.opened_strict)
        return None


# -- the trash -------------------------------------------------------------------------------------------------------
# Each request that can delete has a second tag. Only clients of 0.9 send it, for a table with a trash.


class DeleteWithTrash(DeleteRecord, frozen=True, tag="trash-delete"):
    """Move a record to the trash."""


class RevertWithTrash(RevertChange, frozen=True, tag="trash-revert"):
    """Undo a change in a table with a trash."""


class BatchWithTrash(WriteBatch, frozen=True, tag="trash-batch"):
    """A batch in which a table has a trash."""


class UndeleteRecord(TableWrite, frozen=True, tag="trash-undelete"):
    """Bring a record back from the trash."""

    id: str

    def write(self, rows: Rows, space: Space) -> None:
        rows.undelete(self.id)


class EmptyTrash(LongRemoval, frozen=True, tag="trash-empty"):
    """Remove the records in the trash, or those deleted before a time in ISO 8601."""

    before: Key | None

    def steps(self, rows: Rows) -> Iterator[int]:
        before = None if self.before is None else datetime.fromisoformat(self.before)
        check_time(before)
        return rows.empty_trash(before)


def _own_change(space: Space, id: str, old: Value, new: Value) -> list[Any]:
    return change_value(PlainChange(id, old, new, space._name_of(space._doc.actor), local=True))
