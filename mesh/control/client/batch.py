"""``ClientBatch``: writes of a client that become one change."""

from typing import Any

from gossamer.crdt.core.value import check_key
from gossamer.crdt.tables.edited_records import note_stored
from gossamer.crdt.tables.versions import saved_versions
from gossamer.mesh.control.client.blocks import Block
from gossamer.mesh.control.client.table import ClientTable
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.control.client.transaction import TableWrite
from gossamer.mesh.control.requests.table_requests import BatchDelete, BatchPut, BatchSave
from gossamer.mesh.core.blocking import live_object
from gossamer.transport.errors import Misuse


class ClientBatch:
    """The writes that ``client.batch()`` collects. Its methods only note a write, so they are not awaited.

    Each checks its record at once, and raises ``InvalidValue``. All tables must be of this client, and in one space.
    """

    _needs_no_loop = ("put", "save", "delete")

    def __init__(self, memory: TableMemory, block: Block) -> None:
        self._memory = memory
        self._block = block

    def put[Record](self, table: ClientTable[Record], id: str, record: Record) -> None:
        """Store ``record`` under ``id``."""
        table = self._usable(table)
        plain = table._model.checked_as(id, record)
        self._block.note(TableWrite(table, BatchPut(0, id, plain)))
        note_stored(table, {id: record}, {id: plain})

    def save[Record](self, table: ClientTable[Record], id: str, record: Record, *, base: Record) -> None:
        """Write what differs between ``base`` and ``record``. See ``Table.save``."""
        table = self._usable(table)
        old, new = saved_versions(table._model, id, base, record)
        self._block.note(TableWrite(table, BatchSave(0, id, old, new)))
        note_stored(table, {id: record}, {id: new})

    def delete(self, table: ClientTable[Any], id: str) -> None:
        """Delete the record ``id``."""
        table = self._usable(table)
        self._block.note(TableWrite(table, BatchDelete(0, check_key(id))))

    def __repr__(self) -> str:
        return f"<ClientBatch of {len(self._block.transaction.steps) + len(self._block.noted)} writes>"

    def _usable[Record](self, given: ClientTable[Record]) -> ClientTable[Record]:
        """Return the table behind ``given``, if this batch can take a write to it."""
        table = live_object(given)
        if not isinstance(table, ClientTable):
            raise TypeError(f"table must come from `client.table()`, got {type(table).__name__}")
        if not self._block.is_open:
            raise Misuse("this batch has ended, so the write would be lost: move it into the `with` block")
        if table._memory is not self._memory:
            raise Misuse(f"the table {table._key!r} belongs to another client: use one `Client` for both")
        return table
