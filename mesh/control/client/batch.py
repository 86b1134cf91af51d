"""``ClientBatch``: writes of a client that become one change."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value, check_key
from gossamer.crdt.document import Document
from gossamer.crdt.tables.change import Record
from gossamer.crdt.tables.rows import Rows
from gossamer.crdt.tables.versions import saved_versions
from gossamer.mesh.control import table_requests as requests
from gossamer.mesh.control.client.table import ClientTable
from gossamer.mesh.control.client.table_memory import TableMemory
from gossamer.mesh.core.blocking import live_object
from gossamer.transport.errors import Misuse

WRITES_MAX = 10_000  # the member does nothing else meanwhile, and finds a change too large only at its end


class ClientBatch:
    """The writes that ``client.batch()`` collects. Its methods only note a write, so they are not awaited.

    Each checks its record at once, and raises ``InvalidValue``. All tables must be of this client, and in one space.
    """

    _needs_no_loop = ("put", "save", "delete")

    def __init__(self, memory: TableMemory) -> None:
        self._memory = memory
        self._tables: list[ClientTable[Any]] = []
        self._writes: list[requests.BatchWrite] = []
        self._has_ended = False

    def put(self, table: ClientTable[Record], id: str, record: Record) -> None:
        """Store ``record`` under ``id``."""
        table = self._usable(table)
        plain = table._model.checked_as(id, record)
        self._writes.append(requests.BatchPut(self._number_of(table), id, plain))

    def save(self, table: ClientTable[Record], id: str, record: Record, *, base: Record) -> None:
        """Write what differs between ``base`` and ``record``. See ``Table.save``."""
        table = self._usable(table)
        old, new = saved_versions(table._model, id, base, record)
        self._writes.append(requests.BatchSave(self._number_of(table), id, old, new))

    def delete(self, table: ClientTable[Any], id: str) -> None:
        """Delete the record ``id``."""
        table = self._usable(table)
        check_key(id)
        self._writes.append(requests.BatchDelete(self._number_of(table), id))

    def __repr__(self) -> str:
        return f"<ClientBatch of {len(self._writes)} writes>"

    def _usable(self, given: ClientTable[Record]) -> ClientTable[Record]:
        """Return the table behind ``given``, if this batch can take a write to it."""
        table = live_object(given)
        if not isinstance(table, ClientTable):
            raise TypeError(f"table must come from `client.table()`, got {type(table).__name__}")
        if self._has_ended:
            raise Misuse("this batch has ended, so the write would be lost: move it into the `with` block")
        if table._memory is not self._memory:
            raise Misuse(f"the table {table._key!r} belongs to another client: use one `Client` for both")
        if self._tables and table._space != self._tables[0]._space:
            raise Misuse(
                f"a batch must stay in one space, but writes to {self._tables[0]._space!r} and {table._space!r}: keep "
                "these tables in one space, or use a batch for each"
            )
        if len(self._writes) >= WRITES_MAX:
            raise InvalidValue(f"a batch may have at most {WRITES_MAX} writes: split it, or load with `update`")
        return table

    def _number_of(self, table: ClientTable[Any]) -> int:
        # A program may open a table for each write, and its outline should still be sent once.
        for number, known in enumerate(self._tables):
            has_same_options = known._has_trash == table._has_trash and known._unique == table._unique
            if known._key == table._key and known._model is table._model and has_same_options:
                return number
        self._tables.append(table)
        return len(self._tables) - 1

    @contextmanager
    def _collecting(self) -> Iterator[None]:
        try:
            yield
        finally:
            self._has_ended = True

    async def _commit(self) -> None:
        if not self._writes:
            return
        stored = [await table._stored(self._ids_in(table._key)) for table in self._tables]
        self._dry_run(stored)
        views = [table._views_of(records) for table, records in zip(self._tables, stored, strict=True)]
        first, *others = self._tables
        kind = requests.BatchWithTrash if any(table._has_trash for table in self._tables) else requests.WriteBatch
        request = partial(kind, others=[*map(ClientTable._target, others, views[1:])], writes=self._writes)
        failed = await first._write("batch", request, views=views[0])
        if failed is not None:
            write = self._writes[failed]
            missing = KeyError(write.id)
            missing.add_note(f"The table {self._tables[write.table]._key!r} has no such record. Nothing was written.")
            raise missing

    def _ids_in(self, key: str) -> list[str]:
        return sorted({write.id for write in self._writes if self._tables[write.table]._key == key})

    def _dry_run(self, stored: list[dict[str, Value]]) -> None:
        """Raise ``InvalidValue`` if a write would fail with a model's own code, which the member cannot run.

        One write may build on another, so all writes to such a table are made on a copy of their records, which
        ``stored`` has for each table.
        """
        with_code = {table._key: number for number, table in enumerate(self._tables) if not table._is_complete}
        if not with_code:
            return
        copy = Document("rehearsal", keep_history=False)
        for number in with_code.values():
            self._tables[number]._rehearsal(stored[number], copy)
        with suppress(KeyError):  # the member reports it
            for write in self._writes:
                table = self._tables[write.table]
                if table._key in with_code:
                    write.apply(Rows(copy, table._key, table._model, is_restoring=True))
