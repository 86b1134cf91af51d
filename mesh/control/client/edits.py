"""The ``edit`` of a client's table: a block that reads one record, and writes what the program has changed in it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

from gossamer.crdt.core.value import Value
from gossamer.crdt.tables.edited_records import EditedRecord
from gossamer.crdt.tables.edits import kept_items
from gossamer.crdt.tables.model import Sources
from gossamer.crdt.tables.reading import ABSENT
from gossamer.mesh.control.client.blocks import Block
from gossamer.mesh.control.client.table_reads import may_be_id
from gossamer.mesh.control.client.transaction import TableWrite
from gossamer.mesh.control.requests.table_requests import BatchSave, EditDetails
from gossamer.mesh.control.requests.turn_requests import BatchEdit

if TYPE_CHECKING:
    from gossamer.mesh.control.client.table import ClientTable


@asynccontextmanager
async def edit[Record](table: ClientTable[Record], id: str) -> AsyncIterator[Record]:
    block = _block_for(table, id)
    async with block.running():
        copy = _Copy(table, id, await table._read_for_edit(block, id))
        yield copy.record
        block.note(TableWrite(table, copy.write()))


@contextmanager
def blocking_edit[Record](table: ClientTable[Record], id: str, do: Callable[..., Any]) -> Iterator[Record]:
    """The model's validators run in the caller's thread."""
    block = _block_for(table, id)
    with block.blocking(do):
        copy = _Copy(table, id, do(table._read_for_edit, block, id))
        yield copy.record
        block.check_process()
        block.note(TableWrite(table, copy.write()))


def _block_for(table: ClientTable[Any], id: object) -> Block:
    if not may_be_id(id):
        raise KeyError(id)
    return Block(table._connection, table._memory, table._space)


class _Copy[Record]:
    """The ``record`` that the program changes. ``found`` is the answer of ``GetRecord``. Raises ``KeyError``."""

    def __init__(self, table: ClientTable[Record], id: str, found: list[Value]) -> None:
        if not found:
            raise KeyError(id)
        self._model = table._model
        self._key = table._key
        self._id = id
        self._read, *self._names = found
        self._sources: Sources = {}
        self.record = table._record(id, self._read)
        self._old = self._model.plain(self.record, self._sources)
        self._edited = EditedRecord(table, id, self.record)

    def write(self) -> BatchEdit | BatchSave:
        """Raises ``InvalidValue``."""
        old = self._old
        new = self._model.checked_as(self._id, self.record, self._sources, lambda: old)
        if self._edited.stored is not ABSENT:
            return BatchSave(0, self._id, self._edited.stored, new)
        self._edited.refuse_repeat(self._key, self._model.shape, old, new)
        kept = kept_items(self._model.shape, old, new, self._sources)
        return BatchEdit(0, self._id, old, new, EditDetails(self._read, kept, *self._names))
