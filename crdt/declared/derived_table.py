"""Keeps one table of a derived database equal to its records, and saves what a later process needs to continue.

As for the mirror (``tables.index``), the rows match a list of blocks except for some ids. Blocks are named by their
content. So whatever has happened since, only those ids and the blocks that differ have to be read again.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice
from operator import is_

import msgspec

from gossamer.crdt.core.blocks import Block, position_of
from gossamer.crdt.core.paged import END
from gossamer.crdt.declared.derived_schema import GENERATIONS, NOTES, WRITTEN, TableSchema
from gossamer.crdt.declared.table_rows import TableRows
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index_backlog import Positions
from gossamer.crdt.mirror.index_notes import LOGGED_AFTER_MAX, Blocks
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.crdt.mirror.table_blocks import differing_ranges, ids_in_memory, table_blocks
from gossamer.crdt.tables.flat import READ_TOGETHER, plain_records, stored_ids
from gossamer.crdt.tables.generations import generations_of
from gossamer.crdt.tables.reading import maps_of

PLACED_TOGETHER = 32  # deferred records in one step. A duplicate takes several statements
SCANNED_TOGETHER = 4096  # ids that one step only lists

_encode = msgspec.msgpack.Encoder().encode
_decode_ids = msgspec.msgpack.Decoder(list[str]).decode
_decode_blocks = msgspec.msgpack.Decoder(list[list[Block]]).decode


class DerivedTable:
    """An existing table. ``on_ids`` gets the ids that it meets, also those of deleted records.

    A row matches its record unless its id is in ``_stale``, or ``_scan`` has yet to reach it, or it is deferred.
    """

    def __init__(
        self, connection: Connection, schema: TableSchema, loose: list[str], on_ids: Callable[[Sequence[str]], None]
    ) -> None:
        self.schema = schema
        self.loose = loose  # the rules of the constraints that should be loose
        self.written_count = 0  # since the last commit
        self._connection = connection
        self._key = schema.declaration.layout.name
        self._rows = TableRows(connection, schema)
        self._on_ids = on_ids
        self._stale: dict[str, None] = {}
        self._scan: Iterator[None] = iter(())
        # What the notes have: their blocks, and how many more ids they may get before they are written anew.
        self._blocks: Blocks | None = None
        self._room = 0
        self._written: list[str] = []  # since the last commit

    def fill(self, doc: DocumentWriter) -> None:
        """Begin to read all records into the table, which is empty."""
        self._stale = dict.fromkeys(ids_in_memory(doc, self._key))
        self._scan = self._read_ranges(doc, [(b"", END)])

    def resume(self, doc: DocumentWriter, saved_blocks: bytes) -> None:
        """Continue with the rows of an earlier process. Raises msgspec's errors."""
        logged = self._connection.execute(f"SELECT ids FROM {WRITTEN} WHERE tbl = ?", (self._key,)).fetchall()
        self.add_stale(id for (ids,) in logged for id in _decode_ids(ids))
        self.add_stale(ids_in_memory(doc, self._key))
        if ranges := differing_ranges([*_decode_blocks(saved_blocks)], table_blocks(doc, self._key)):
            self._scan = chain(self._note_rows_in(ranges), self._read_ranges(doc, ranges))

    def left_out(self) -> list[str]:
        return self._rows.left_out()

    def add_stale(self, ids: Iterable[str]) -> None:
        self._stale.update(dict.fromkeys(ids))

    def update(self, doc: DocumentWriter) -> Iterator[None]:
        """Work in steps until the rows match, or ``loose`` has changed. The document may change between two steps."""
        for _ in self._scan:  # not `yield from`, which would close it with this generator
            yield
        deferred = self._rows.deferred
        while self._stale or deferred:
            if self._stale:
                ids, self._stale = [*self._stale], {}
                yield from self._read(doc, ids)
                continue
            ids = [deferred.popitem()[0] for _ in range(min(len(deferred), PLACED_TOGETHER))]
            for id, plain in zip(ids, plain_records(doc, self._key, ids), strict=True):
                if strict := self._rows.place(id, plain, self.loose):
                    self.loose = [*self.loose, *strict]
                    return
            yield
        self.loose = [*filter(self._rows.has_twins, self.loose)]

    def _read(self, doc: DocumentWriter, ids: Iterable[str]) -> Iterator[None]:
        remaining = iter(ids)
        while part := [*islice(remaining, READ_TOGETHER)]:
            self._rows.write(part, plain_records(doc, self._key, part))
            self._note_ids(part)
            if generations := generations_of(doc, self._key, part):
                insert = f"INSERT OR REPLACE INTO {GENERATIONS} VALUES (?, ?, ?)"
                self._connection.executemany(insert, ((self._key, id, it.number) for id, it in generations.items()))
            self.written_count += len(part)
            if self.written_count <= self._room:
                self._written += part
            yield

    def _note_ids(self, ids: Sequence[str]) -> None:
        if self.schema.declaration.layout.is_generated:
            self._on_ids(ids)

    def _note_rows_in(self, ranges: list[Positions]) -> Iterator[None]:
        """Note the rows in these ranges, since their records may have vanished without a tombstone."""
        id_of = self.schema.declaration.layout.id_of
        limits = [*chain.from_iterable(ranges)]
        keys = self._rows.keys()
        while part := keys.fetchmany(SCANNED_TOGETHER):
            self.add_stale(id for id in map(id_of, part) if bisect_right(limits, position_of(id)) % 2)
            yield

    def _read_ranges(self, doc: DocumentWriter, ranges: list[Positions]) -> Iterator[None]:
        # The rows that were noted are read later anyway.
        ids = chain.from_iterable(stored_ids(doc, self._key, *limits) for limits in ranges)
        yield from self._read(doc, (id for id in ids if id not in self._stale))
        _, marks, _ = maps_of(doc, self._key)
        if marks is not None and marks.paged is not None and self.schema.declaration.layout.is_generated:
            marked = chain.from_iterable(marks.paged.stored_keys(*limits) for limits in ranges)
            while part := [*islice(marked, SCANNED_TOGETHER)]:
                self._on_ids(part)
                yield

    def write_notes(self, doc: DocumentWriter) -> None:
        """Describe the rows, which match ``doc`` and are about to be committed."""
        run = self._connection.execute
        blocks = table_blocks(doc, self._key)
        if self._blocks is not None and all(map(is_, blocks, self._blocks)) and self.written_count <= self._room:
            ids = self._written
            self._room -= len(ids)
        else:
            ids = [*dict.fromkeys(ids_in_memory(doc, self._key))]
            self._blocks = blocks
            self._room = max(LOGGED_AFTER_MAX, len(ids))
            notes = (self._key, self.schema.signature, _encode(self.loose), _encode(blocks))
            run(f"INSERT OR REPLACE INTO {NOTES} VALUES (?, ?, ?, ?)", notes)
            run(f"DELETE FROM {WRITTEN} WHERE tbl = ?", (self._key,))
        if ids:
            run(f"INSERT INTO {WRITTEN} VALUES (?, ?)", (self._key, _encode(ids)))
        self._written = []
        self.written_count = 0
