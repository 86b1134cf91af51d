"""Which records of a table fit its model, and their order by some fields. An index is derived, local data.

A write only notes the id of its record. The next query reads the noted records again, unless a node has done that in
the meantime, a few in each turn of its loop.

A node keeps the index of a large table in a file, together with the list of blocks that the table had then, and the ids
for which these blocks were out of date. Blocks are named by their content. So whatever has happened since, be it a
crash, a snapshot or a restored backup, only those ids and the blocks that differ have to be read again.

That holds if the model reads a record as it did then. Code of the application can depend on anything, so the stored
rows of a model that has some are only presumed right. A sample is checked at once, and all of them in the background.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from heapq import merge
from itertools import groupby, islice
from operator import is_
from threading import RLock
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from crdt.core.blocks import Block, position_of, unshared
from crdt.core.errors import InvalidValue
from crdt.core.marks import DEFAULT_MARKS
from crdt.core.paged import blocks_of, keys_in_memory
from crdt.engine.paging import is_large
from crdt.engine.writer import DocumentWriter
from crdt.tables import index_keys
from crdt.tables.flat import plain_record
from crdt.tables.model import PlainModel
from crdt.tables.planner import Plan, amount_of
from crdt.tables.query import Query
from crdt.tables.reading import ABSENT, maps_of
from crdt.tables.unfit import UnfitLog
from crdt.types.map import MapStore

if TYPE_CHECKING:
    from crdt.tables.index_database import Connection, IndexDatabase, Row

T = TypeVar("T")

MODELS_MAX = 4  # with an index on one table. A notebook defines a new class in each run; the oldest index is dropped.
STEP_RECORDS = 64  # read in one step: a millisecond, or 20 if each is in another block
SAMPLES = 16  # rows that are spread over the ids, and as many over the keys of each column
STALE_MAX = 1024  # noted ids beyond which a local write updates the index, so that a bulk load cannot outrun it

Blocks = list[Sequence[Block]]  # of each map that the table reads
Positions = tuple[bytes, bytes]  # from the first to before the second


class Index:
    """Of the table at ``key``. Its queries raise ``InvalidValue``, and what reading a block raises."""

    def __init__(self, key: str, model: PlainModel) -> None:
        self.key = key
        self.model = model
        self.unfit = UnfitLog(key)
        self.on_behind: Callable[[], None] | None = None  # there is a step's worth of work
        self.on_failure: Callable[[Exception], None] | None = None  # set while it is in a file, which has now failed
        self._fields: dict[str, None] = {}
        self._database: IndexDatabase | None = None
        self._is_all_stale = True
        self._stale: dict[str, None] = {}
        self._stale_ranges: list[Positions] = []  # the next one last
        self._unchecked: list[Positions] = []  # whose rows are presumed right; one range at most
        self._saved_blocks: Blocks | None = None
        self._definition = b""
        self._lock = RLock()  # a program may query on one of its threads while the node works on the index

    def add_fields(self, fields: Collection[str]) -> None:
        for field in fields:
            self._fields[field] = None

    # -- following the table -------------------------------------------------------------------------------------------

    def invalidate(self, id: str | None) -> None:
        if self._database is None:
            return
        if id is None:
            self._is_all_stale = True
        else:
            self._stale[id] = None
        if self.on_behind is not None and (id is None or len(self._stale) == STEP_RECORDS):
            self.on_behind()

    def follow(self, doc: DocumentWriter, former: DocumentWriter) -> None:
        """``doc`` has taken the place of ``former``."""
        with self._lock:
            if self._database is not None:
                self._note_differences(doc, _blocks(former, self.key), _ids_in_memory(former, self.key))

    def _note_differences(self, doc: DocumentWriter, blocks: Blocks, ids: list[str]) -> None:
        """The rows are those of ``blocks``, except for ``ids``."""
        self._stale.update(dict.fromkeys((*ids, *_ids_in_memory(doc, self.key))))
        ranges = self._stale_ranges
        for before, now in zip(blocks, _blocks(doc, self.key), strict=True):
            if before is not now:
                differing = (*unshared(before, now), *unshared(now, before))
                ranges += [(block.first, block.last + b"\0") for block in differing]
        self._stale_ranges = _joined(ranges)[::-1]

    def is_large(self, doc: DocumentWriter) -> bool:
        """Whether its table is, so that no query should have to build the index."""
        return any(store is not None and is_large(store) for store in maps_of(doc, self.key))

    @property
    def is_behind(self) -> bool:
        """Whether the next query would have more than one step to do."""
        return self._is_all_stale or self._lacks_fields or len(self._stale) >= STEP_RECORDS or bool(self._stale_ranges)

    @property
    def _lacks_fields(self) -> bool:
        return self._database is None or not self._fields.keys() <= set(self._database.totals.fields)

    def keep_up(self, doc: DocumentWriter) -> None:
        """After a local write: do as many steps as the writes before it have caused."""
        if len(self._stale) > STALE_MAX and doc._transaction is None and self._lock.acquire(blocking=False):
            try:
                self.step(doc)
            finally:
                self._lock.release()

    def step(self, doc: DocumentWriter) -> None:
        """Read some of the records that may have changed."""
        self._guarded(lambda: self._step(doc))

    def _step(self, doc: DocumentWriter) -> bool:
        """Returns False if there were none."""
        database = self._opened()
        if self._lacks_fields:
            database.clear(list(dict.fromkeys((*database.totals.fields, *self._fields))))
            self._saved_blocks = None
            self._is_all_stale = True
        if self._is_all_stale:
            self._is_all_stale = False
            self._unchecked = []
            self._stale = dict.fromkeys(reversed(_ids_in_memory(doc, self.key)))
            # It ends here, since the records that are added from now on are noted one by one.
            lasts = [blocks[-1].last for blocks in _blocks(doc, self.key) if blocks]
            self._stale_ranges = [(b"", max([database.last_position(), *lasts]) + b"\0")]
        if not self._stale and self._stale_ranges:
            self._take_from(self._stale_ranges, doc, database)
            return True
        ids = sorted(self._stale.popitem()[0] for _ in range(min(len(self._stale), STEP_RECORDS)))
        if not ids:
            return False
        try:
            rows = [row for id in ids if (row := self._row(doc, id, database.totals.fields)) is not None]
        except BaseException:
            self._stale.update(dict.fromkeys(ids))
            raise
        try:
            database.replace(ids, rows)
        except BaseException:
            self._forget()  # its totals may not match its rows
            raise
        return True

    def _take_from(self, ranges: list[Positions], doc: DocumentWriter, database: IndexDatabase) -> None:
        """Note the first ids of the last range: those in the table, and those that only the index still has."""
        start, end = ranges[-1]
        stores = [store.paged for store in maps_of(doc, self.key) if store is not None]
        stored = [paged.stored_keys(start, end) for paged in stores if paged is not None]
        merged = merge(database.ids_between(start, end, STEP_RECORDS), *stored, key=position_of)
        ids = [id for id, _ in islice(groupby(merged), STEP_RECORDS)]
        self._stale.update(dict.fromkeys(ids))
        if len(ids) < STEP_RECORDS:
            ranges.pop()
        else:
            ranges[-1] = (position_of(ids[-1]) + b"\0", end)

    def _row(self, doc: DocumentWriter, id: str, fields: Sequence[str]) -> Row | None:
        plain = plain_record(doc, self.key, id)
        if plain is ABSENT:
            return None
        try:
            record = self.model.record(plain)
        except InvalidValue as wrong:
            self.unfit.note(id, wrong)
            return (id, position_of(id), 0, *(None, None) * len(fields))
        row = [id, position_of(id), 1]
        for field in fields:
            value = getattr(record, field)
            row += (index_keys.key_of(value), amount_of(value))
        return tuple(row)

    # -- queries -------------------------------------------------------------------------------------------------------

    def select(self, doc: DocumentWriter, query: Query) -> list[str]:
        """The ids of the result, in its order."""
        return self._asked(doc, lambda database: self._plan(doc, database, query).ids())

    def count(self, doc: DocumentWriter, query: Query) -> int:
        """The number of records that match."""
        if not query.conditions:
            return self._asked(doc, lambda database: database.totals.valid)
        return self._asked(doc, lambda database: self._plan(doc, database, query).count())

    def values(self, doc: DocumentWriter, query: Query, field: str) -> list[Any]:
        """The values of ``field`` in the records that match, in the order of their ids."""
        return self._asked(doc, lambda database: self._plan(doc, database, query).values(field))

    def count_invalid(self, doc: DocumentWriter) -> int:
        return self._asked(doc, lambda database: database.totals.invalid)

    def invalid(self, doc: DocumentWriter, limit: int | None = None) -> dict[str, InvalidValue]:
        """The first records that do not fit the model, each with its error, by id."""

        def first(database: IndexDatabase) -> list[str]:
            return list(islice(database.invalid_ids(), limit)) if database.totals.invalid else []

        errors = {}
        for id in self._asked(doc, first):
            try:
                self.model.record(plain_record(doc, self.key, id))
            except InvalidValue as wrong:
                errors[id] = wrong.detached()
            else:  # its validator depends on something else, such as the time
                self.invalidate(id)
        return errors

    def _plan(self, doc: DocumentWriter, database: IndexDatabase, query: Query) -> Plan:
        return Plan(database, query, lambda id: self.model.record(plain_record(doc, self.key, id)))

    def _asked(self, doc: DocumentWriter, question: Callable[[IndexDatabase], T]) -> T:
        def answer() -> T:
            while (self._stale or self.is_behind) and self._step(doc):
                pass
            return question(self._opened())

        if doc.on_access is not None:
            doc.on_access()
        return self._guarded(answer)

    # -- its database --------------------------------------------------------------------------------------------------

    def _opened(self) -> IndexDatabase:
        if self._database is None:
            # Late, since a program without tables does not load SQLite.
            from crdt.tables.index_database import Connection, IndexDatabase

            self._database = IndexDatabase(Connection())
            self._is_all_stale = True
        return self._database

    def _guarded(self, work: Callable[[], T]) -> T:
        """Do ``work``. If the file of the index fails, report that, and do it again with an index in memory."""
        with self._lock:
            if (on_failure := self.on_failure) is None:
                return work()
            from crdt.tables.index_database import Failure

            try:
                return work()
            except Failure as failure:
                self._forget()
                on_failure(failure)
                return work()

    def _forget(self) -> None:
        database, self._database = self._database, None
        self.on_failure = None
        self._saved_blocks = None
        self._is_all_stale = True
        self._stale = {}
        if database is not None:
            database.connection.close()

    def close(self) -> None:
        """Close its file, without saving. A further query builds it again in memory."""
        with self._lock:
            self._forget()

    @property
    def is_built(self) -> bool:
        """Whether it has begun to read records."""
        return self._database is not None

    @property
    def is_in_file(self) -> bool:
        return self.on_failure is not None

    def move_to(
        self, doc: DocumentWriter, connection: Connection, definition: bytes, on_failure: Callable[[Exception], None]
    ) -> None:
        """Continue in the file of ``connection``. What that has is used if it has this ``definition`` of the model.

        Raises ``Failure`` and msgspec's errors, and the index stays in memory then.
        """
        from crdt.tables.index_database import IndexDatabase

        with self._lock:
            if self._database is not None:
                self._database.commit({})
                self._database.connection.backup(connection)
            database = IndexDatabase(connection)
            if self._database is None:
                self._resume(doc, database, definition)
            self._database = database
            self._definition = definition
            self.on_failure = on_failure

    def _resume(self, doc: DocumentWriter, database: IndexDatabase, definition: bytes) -> None:
        hashed = (index_keys.HASHED, index_keys.UNHASHABLE)
        has_hashes = any(database.size_of(index_keys.Span(at, *hashed)) for at in range(len(database.totals.fields)))
        if database.note("definition") != definition or has_hashes:
            database.clear(list(self._fields))
            return
        ids, self._stale_ranges = _decode_stale(database.note("stale") or b"")
        blocks = _blocks(doc, self.key)
        if (stored := database.note("blocks")) != _encode(blocks):
            blocks = _decode_blocks(stored or b"")
        # A validator may depend on a setting, so a record that it has refused gets another try. It also logs again.
        self._note_differences(doc, blocks, [*ids, *database.invalid_ids()])
        self._saved_blocks = blocks
        self._is_all_stale = False

    def doubt(self, doc: DocumentWriter) -> None:
        """Its rows come from an earlier process, whose code may have read records otherwise. Check a sample."""

        def check() -> None:
            database = self._opened()
            for stored in () if self._is_all_stale else database.samples(_spread_ids(doc, self.key), SAMPLES):
                id, position = stored[:2]
                is_stale = id in self._stale or any(start <= position < end for start, end in self._stale_ranges)
                if not is_stale and repr(stored) != repr(self._row(doc, id, database.totals.fields)):
                    self._is_all_stale = True
                    return
            self._unchecked = [(b"", database.last_position() + b"\0")]

        self._guarded(check)

    @property
    def has_unchecked(self) -> bool:
        return bool(self._unchecked) and self._database is not None

    def check_step(self, doc: DocumentWriter) -> None:
        """Read some of the records whose rows are presumed right, and correct those. No query waits for the rest."""

        def check() -> None:
            if self.has_unchecked:
                self._take_from(self._unchecked, doc, self._opened())
                self._step(doc)

        self._guarded(check)

    def has_unsaved(self, doc: DocumentWriter, records_min: int) -> bool:
        """Whether its file lacks ``records_min`` records, or the present blocks of the table."""
        if self._database is None or not self.is_in_file or self._is_all_stale:
            return False
        return self._database.uncommitted >= records_min or not self._has_saved(_blocks(doc, self.key))

    def _has_saved(self, blocks: Blocks) -> bool:
        return self._saved_blocks is not None and all(map(is_, blocks, self._saved_blocks))

    def save(self, doc: DocumentWriter) -> None:
        """Commit it to its file, with the work that is left. ``doc`` must have no open transaction."""

        def commit() -> None:
            if self._database is None or not self.is_in_file or self._is_all_stale:
                return
            ids = list(dict.fromkeys((*self._stale, *_ids_in_memory(doc, self.key))))
            notes = {"definition": self._definition, "stale": _encode((ids, self._stale_ranges))}
            blocks = _blocks(doc, self.key)
            if not self._has_saved(blocks):
                notes["blocks"] = _encode(blocks)
            self._database.commit(notes)
            self._saved_blocks = blocks

        self._guarded(commit)

    def sync(self) -> None:
        """After ``save``: move the log of its file into that. It waits for the disk, and so do queries meanwhile."""
        from crdt.tables.index_database import Failure

        with self._lock, suppress(Failure):  # a query has begun the next transaction; the log waits for the next time
            if self._database is not None:
                self._database.connection.execute("PRAGMA wal_checkpoint")


def index_of(doc: DocumentWriter, key: str, model: PlainModel) -> Index:
    """The document keeps the index, so that a table can be opened for each use."""
    indexes: dict[Any, Any] = doc.stale.indexes.setdefault(key, {})
    index: Index = indexes.pop(model, None) or Index(key, model)
    indexes[model] = index
    if len(indexes) > MODELS_MAX:
        indexes.pop(next(iter(indexes))).close()
    return index


def _blocks(doc: DocumentWriter, key: str) -> Blocks:
    return [() if store is None else blocks_of(store.children) for store in maps_of(doc, key)]


def _spread_ids(doc: DocumentWriter, key: str) -> list[str]:
    blocks = _blocks(doc, key)[0]
    return [msgspec.msgpack.decode(block.first) for block in blocks[:: len(blocks) // SAMPLES + 1]]


def _ids_in_memory(doc: DocumentWriter, key: str) -> list[str]:
    """The ids of the records that do not follow from the blocks alone."""
    stores = (*maps_of(doc, key), doc.find((DEFAULT_MARKS, key), MapStore))
    return [id for store in stores if store is not None for id in keys_in_memory(store.children)]


def _joined(ranges: list[Positions]) -> list[Positions]:
    """Sorted, and with those that overlap as one."""
    joined: list[Positions] = []
    for start, end in sorted(ranges):
        if joined and start <= joined[-1][1]:
            joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
        else:
            joined.append((start, end))
    return joined


_encode = msgspec.msgpack.Encoder().encode
_decode_blocks: Callable[[bytes], Any] = msgspec.msgpack.Decoder(list[list[Block]]).decode
_decode_stale = msgspec.msgpack.Decoder(tuple[list[str], list[Positions]]).decode
