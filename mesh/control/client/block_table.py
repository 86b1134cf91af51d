"""Makes the reads and writes of a client's table part of the block around their caller (``blocks``)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.change import PlainChange, RecordChange, record_change
from gossamer.crdt.tables.flat import are_rows
from gossamer.crdt.tables.item_marks import lists_in
from gossamer.crdt.tables.listing import pack_record, unpack_record
from gossamer.crdt.tables.reading import ABSENT
from gossamer.crdt.tables.searches import NotCurrent, Steps
from gossamer.crdt.tables.table_reader import NOTHING_WRITTEN, Written
from gossamer.mesh.control.client.blocks import (
    Block,
    block_for_write,
    confirm_read,
    open_block,
    prepare_read,
    require_ready,
)
from gossamer.mesh.control.client.table_reads import TableReads, may_be_id
from gossamer.mesh.control.client.transaction import WRITES_MAX, Step, TableWrite
from gossamer.mesh.control.requests.table_read_requests import GetRecord, GetRecords, TableRead
from gossamer.mesh.control.requests.table_requests import BatchDelete, BatchPut
from gossamer.mesh.control.requests.turn_requests import BlockWrite
from gossamer.transport.errors import Misuse

if TYPE_CHECKING:
    from gossamer.mesh.control.client.table import ClientTable
    from gossamer.mesh.state.disk.mirror_reader import MirrorReader


READ_AT_ONCE_MAX = 64  # records that a write looks up in the directory. For more, one request is faster
_STARTS_IN_CALLER = ("put", "add", "update", "delete", "save", "revert", "_pop", "_read_for_edit")


class BlockTable[Record](TableReads[Record]):
    """A base class of ``ClientTable``. The methods whose names end in ``in_block`` do nothing outside of one."""

    @property
    def _starts_in_caller(self) -> tuple[str, ...]:
        """Validators stay on the loop. One that uses the client then always raises, and not only during a takeover."""
        return _STARTS_IN_CALLER if self._outlined.outline.is_complete else ()

    # -- reading -------------------------------------------------------------------------------------------------------

    def _block(self) -> Block | None:
        """Return the block around the caller, if it is one of this table's space."""
        block = open_block(self._memory)
        return block if block is not None and block.transaction.space == self._space else None

    def _written(self) -> Written:
        block = self._block()
        return NOTHING_WRITTEN if block is None else block.transaction.written(self._key)

    def _mirror(self) -> MirrorReader:
        require_ready(self._memory, self._space)
        return super()._mirror()

    async def _share_if_possible(self) -> bool:
        await prepare_read(self._memory, self._space)
        return await super()._share_if_possible()

    async def _query_member[T](self, method: Callable[..., Steps[T]], arguments: Sequence[Any]) -> T:
        await prepare_read(self._memory, self._space)
        result = await super()._query_member(method, arguments)
        await confirm_read(self._memory, self._space)
        return result

    async def _read(self, request: Callable[..., TableRead]) -> Any:
        result = await super()._read(request)
        await confirm_read(self._memory, self._space)
        return result

    def _packed_at_once(self, id: str) -> bytes | None:
        if open_block(self._memory) is None or not may_be_id(id):
            return super()._packed_at_once(id)
        require_ready(self._memory, self._space)
        block = self._block()
        if block is not None and id in (written := block.transaction.written(self._key)):
            plain = written[id]
            return None if plain is ABSENT else pack_record(plain)
        return self._noted(block, id, super()._packed_at_once(id))

    async def _packed(self, id: str) -> bytes | None:
        if not may_be_id(id):
            return None
        await prepare_read(self._memory, self._space)
        return self._noted(self._block(), id, await super()._packed(id))

    def _noted(self, block: Block | None, id: str, packed: bytes | None) -> bytes | None:
        if block is not None and block.notes_reads and id not in block.transaction.written(self._key):
            block.transaction.note_read(self._key, id, ABSENT if packed is None else unpack_record(packed))
        return packed

    async def _read_for_edit(self, block: Block, id: str) -> list[Value]:
        """Return the stored form of a record in a list, which is empty if there is none. See ``GetRecord``."""
        written = block.transaction.written(self._key)
        if id in written:
            return [] if written[id] is ABSENT else [written[id]]
        found: list[Value]
        try:
            found = self._read_for_edit_at_once(id)
        except NotCurrent:
            found = await self._read(partial(GetRecord, id=id, with_names=True))
        block.transaction.note_read(self._key, id, found[0] if found else ABSENT)
        return found

    def _read_for_edit_at_once(self, id: str) -> list[Value]:
        """Raises ``NotCurrent``, also if the record has a list. Only the member knows the names of its items."""
        packed = super()._packed_at_once(id)
        if packed is None:
            return []
        plain = unpack_record(packed)
        if any(lists_in(plain, ())):
            raise NotCurrent
        return [plain, []]

    async def _committed(self, ids: list[str]) -> dict[str, Value]:
        """Return those of these records that the member has. The block has written none of them."""
        if len(ids) <= READ_AT_ONCE_MAX:
            with suppress(NotCurrent):
                rows = zip(ids, [*map(super()._packed_at_once, ids)], strict=True)
                return {id: unpack_record(packed) for id, packed in rows if packed is not None}
        found: dict[str, Value] = await self._read(partial(GetRecords, ids=ids))
        return found

    async def _refuse_after_write(self, method: str) -> None:
        """For a read of what only the commit decides."""
        await prepare_read(self._memory, self._space)
        if self._written():
            raise Misuse(
                f"{method}() cannot show what this block has written to {self._key!r}: call it before the writes, "
                "or after the block"
            )

    # -- writing -------------------------------------------------------------------------------------------------------

    async def _put_in_block(self, plains: dict[str, Value]) -> bool:
        block = block_for_write(self._memory)
        if block is None:
            return False
        table = cast("ClientTable[Record]", self)
        writes = [BatchPut(0, id, plain) for id, plain in plains.items()]
        self._try_out(plains)
        # Staging reads the stored records first, which is quick only for a few, and only from the directory.
        is_quick = len(writes) <= READ_AT_ONCE_MAX and not block.transaction.is_leased
        if is_quick or table._reads_before_writes or self._constraints:
            await self._write_in(block, writes)
        else:
            await block.defer(self._space, [TableWrite(table, write) for write in writes])
        return True

    def _try_out(self, plains: dict[str, Value]) -> None:
        """Raise ``InvalidValue`` for a record that the commit would refuse, so that the block can continue without."""
        if not are_rows(self._model.shape, [*plains.values()]):
            rows = cast("ClientTable[Record]", self)._rehearsal({})
            for id, plain in plains.items():
                rows.try_out(id, plain)

    async def _write_in(self, block: Block, writes: Sequence[BlockWrite]) -> list[Step]:
        async with block.writing(self._space):
            return await self._stage(block, writes)

    async def _delete_in_block(self, id: str) -> Step | None:
        if not may_be_id(id):
            raise KeyError(id)
        block = block_for_write(self._memory)
        steps = None if block is None else await self._write_in(block, [BatchDelete(0, id)])
        return None if steps is None else steps[0]

    async def _add_in_block(self, plain: Value) -> str | None:
        block = block_for_write(self._memory)
        if block is None:
            return None
        async with block.writing(self._space):
            id = await block.transaction.new_id()
            self._try_out({id: plain})
            await self._stage(block, [BatchPut(0, id, plain)])
            return id

    async def _change_in_block(self, write: BlockWrite) -> RecordChange[Record] | None:
        block = block_for_write(self._memory)
        if block is None:
            return None
        steps = await self._write_in(block, [write])
        assert block.transaction.turn is not None
        change = PlainChange(write.id, steps[0].before, steps[0].after, block.transaction.turn.member, local=True)
        return record_change(self._model, change)

    async def _clear_in_block(self) -> bool:
        block = block_for_write(self._memory)
        if block is None:
            return False
        async with block.writing(self._space):
            rows = await self._query(self._reader.ids, None, WRITES_MAX + 1)
            await self._stage(block, [BatchDelete(0, id) for id in rows.ids()])
        return True

    async def _stage(self, block: Block, writes: Sequence[BlockWrite]) -> list[Step]:
        table = cast("ClientTable[Record]", self)
        return await block.stage([TableWrite(table, write) for write in writes])

    async def _refuse_in_block(self, method: str) -> None:
        """For a write that cannot be part of a transaction. It would wait for the turn of its own caller."""
        if block_for_write(self._memory) is not None:
            raise Misuse(f"{method}() is not possible inside a transaction, edit or batch: call it after the block")
