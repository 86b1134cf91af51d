"""Which records of a table fit its model, and their order by some fields. An index is derived, local data.

A write only notes the id of its record. The next query reads the noted records again, unless a node has done that in
the meantime, a few in each turn of its loop.

A node keeps the index of a large table in a file, together with the list of blocks that the table had then, and the ids
for which these blocks were out of date. Blocks are named by their content. So whatever has happened since, be it a
crash, a snapshot or a restored backup, only those ids and the blocks that differ have to be read again.

That holds only if the file is intact, and if the model reads a record as it did then: validators and factories can
depend on anything. So a *check* derives each row from its record again, in the background. It corrects the rows that
differ, and gives up a file whose structure is damaged.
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
from crdt.tables.planner import QueryPlan, amount_of
from crdt.tables.query import Query
from crdt.tables.reading import ABSENT, maps_of
from crdt.tables.unfit import UnfitLog
from crdt.types.map import MapStore

if TYPE_CHECKING:
    from crdt.tables.index_database import Connection, IndexDatabase, IndexRow

T = TypeVar("T")

# The most models that have an index on one table. A notebook defines a new class in each run, so beyond this number the
# least recently used index is dropped.
MODELS_MAX = 4
STEP_RECORDS = 64  # records that one step reads. That takes 1 ms, or 20 ms if each is in another block
SAMPLES = 16  # ``doubt`` checks about this many rows across the ids, and as many across the keys of each column
STALE_MAX = 1024  # noted ids beyond which a local write updates the index, so that a bulk load cannot outrun it

Blocks = list[Sequence[Block]]  # of each map that the table reads
Positions = tuple[bytes, bytes]  # a half-open range of ids, each encoded by ``position_of``


class Index:
    """The index of the table at ``key``. Queries raise ``InvalidValue``, and the errors of reading a block."""

    def __init__(self, key: str, model: PlainModel) -> None:
        self.key = key
        self.model = model
        self.unfit = UnfitLog(key)
        self.on_behind: Callable[[], None] | None = None  # called when there is enough work for a step
        self.on_failure: Callable[[Exception], None] | None = None  # called if its file fails; None while in memory
        self._fields: dict[str, None] = {}  # the fields to index, as an ordered set
        self._database: IndexDatabase | None = None  # opened at the first use
        self._is_all_stale = True
        self._stale: dict[str, None] = {}  # the ids to read again, as an ordered set
        self._stale_ranges: list[Positions] = []  # the ranges to read again, taken from the end
        self._unchecked: list[Positions] = []  # the range, if any, that ``check_step`` has yet to read again
        self._saved_blocks: Blocks | None = None  # the table's blocks at the last save
        self._definition = b""  # identifies the model; a file that another model has built is cleared
        self._lock = RLock()  # a program may query on one of its threads while the node works on the index

    def add_fields(self, fields: Collection[str]) -> None:
        for field in fields:
            self._fields[field] = None

    # -- following the table -------------------------------------------------------------------------------------------

    def invalidate(self, id: str | None) -> None:
        """Note that a record may have changed. None stands for all records."""
        if self._database is None:
            return
        if id is None:
            self._is_all_stale = True
        else:
            self._stale[id] = None
        if self.on_behind is not None and (id is None or len(self._stale) == STEP_RECORDS):
            self.on_behind()

    def invalidate_all(self, ids: Sequence[str]) -> None:
        """Note that these records may have changed."""
        if self._database is None:
            return
        before = len(self._stale)
        self._stale.update(dict.fromkeys(ids))
        if self.on_behind is not None and before < STEP_RECORDS <= len(self._stale):
            self.on_behind()

    def follow(self, doc: DocumentWriter, former: DocumentWriter) -> None:
        """Note what differs in ``doc``, which has replaced the document ``former``."""
        with self._lock:
            if self._database is not None:
                self._note_differences(doc, _blocks(former, self.key), _ids_in_memory(former, self.key))

    def _note_differences(self, doc: DocumentWriter, blocks: Blocks, ids: list[str]) -> None:
        """Note what must be read again, given that the index matches ``blocks`` except for ``ids``."""
        self._stale.update(dict.fromkeys((*ids, *_ids_in_memory(doc, self.key))))
        ranges = self._stale_ranges
        for before, now in zip(blocks, _blocks(doc, self.key), strict=True):
            if before is not now:
                differing = (*unshared(before, now), *unshared(now, before))
                ranges += [(block.first, block.last + b"\0") for block in differing]
        self._stale_ranges = _joined(ranges)[::-1]

    def is_large(self, doc: DocumentWriter) -> bool:
        """Whether the table is so large that no query should have to build the index."""
        return any(store is not None and is_large(store) for store in maps_of(doc, self.key))

    @property
    def is_behind(self) -> bool:
        """Whether the next query would have more than one step to do."""
        return self._is_all_stale or self._lacks_fields or len(self._stale) >= STEP_RECORDS or bool(self._stale_ranges)

    @property
    def _lacks_fields(self) -> bool:
        return self._database is None or not self._fields.keys() <= set(self._database.totals.fields)

    def keep_up(self, doc: DocumentWriter) -> None:
        """Take steps after a local write, while too many ids are waiting."""
        if len(self._stale) > STALE_MAX and doc._transaction is None and self._lock.acquire(blocking=False):
            try:
                while len(self._stale) > STALE_MAX:
                    self.step(doc)
            finally:
                self._lock.release()

    def step(self, doc: DocumentWriter) -> None:
        """Read some of the records that may have changed."""
        self._guarded(lambda: self._step(doc))

    def _step(self, doc: DocumentWriter) -> bool:
        """Index a few stale records, or take the next ids from a stale range. Returns False if nothing was stale."""
        database = self._opened()
        if self._lacks_fields:
            database.clear(list(dict.fromkeys((*database.totals.fields, *self._fields))))
            self._saved_blocks = None
            self._is_all_stale = True
        if self._is_all_stale:
            self._is_all_stale = False
            self._unchecked = []
            self._stale = dict.fromkeys(reversed(_ids_in_memory(doc, self.key)))
            # The range ends at the last stored id, since the records that are added from now on are noted one by one.
            lasts = [blocks[-1].last for blocks in _blocks(doc, self.key) if blocks]
            self._stale_ranges = [(b"", max([database.last_position(), *lasts]) + b"\0")]
        if not self._stale and self._stale_ranges:
            self._take_from(self._stale_ranges, doc, database)
            return True
        ids = sorted(self._stale.popitem()[0] for _ in range(min(len(self._stale), STEP_RECORDS)))
        if not ids:
            return False
        try:
            read = [self._row(doc, id, database.totals.fields) for id in ids]
            rows = [row for row in read if row is not None]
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

    def _row(self, doc: DocumentWriter, id: str, fields: Sequence[str]) -> IndexRow | None:
        """Return the row of a record, or None if it is absent. ``index_database`` describes the columns."""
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
        return self._answer(doc, lambda database: self._plan(doc, database, query).ids())

    def count(self, doc: DocumentWriter, query: Query) -> int:
        """The number of records that match."""
        if not query.conditions:
            return self._answer(doc, lambda database: database.totals.valid)
        return self._answer(doc, lambda database: self._plan(doc, database, query).count())

    def values(self, doc: DocumentWriter, query: Query, field: str) -> list[Any]:
        """The values of ``field`` in the records that match, in the order of their ids."""
        return self._answer(doc, lambda database: self._plan(doc, database, query).values(field))

    def count_invalid(self, doc: DocumentWriter) -> int:
        return self._answer(doc, lambda database: database.totals.invalid)

    def invalid(self, doc: DocumentWriter, limit: int | None = None) -> dict[str, InvalidValue]:
        """The first records that do not fit the model, each with its error, by id."""

        def first(database: IndexDatabase) -> list[str]:
            return list(islice(database.invalid_ids(), limit)) if database.totals.invalid else []

        errors = {}
        for id in self._answer(doc, first):
            try:
                self.model.record(plain_record(doc, self.key, id))
            except InvalidValue as wrong:
                errors[id] = wrong.detached()
            else:  # its validator depends on something else, such as the time
                self.invalidate(id)
        return errors

    def _plan(self, doc: DocumentWriter, database: IndexDatabase, query: Query) -> QueryPlan:
        return QueryPlan(database, query, lambda id: self.model.record(plain_record(doc, self.key, id)))

    def _answer(self, doc: DocumentWriter, question: Callable[[IndexDatabase], T]) -> T:
        """Bring the index up to date, and then answer ``question``."""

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
            # Imported here, so that a program without tables does not load SQLite.
            from crdt.tables.index_database import Connection, IndexDatabase

            self._database = IndexDatabase(Connection())
            self._is_all_stale = True
        return self._database

    def _guarded(self, work: Callable[[], T]) -> T:
        """Do ``work``. If the file of the index fails, report that, and do it again with an index in memory."""
        with self._lock:
            on_failure = self.on_failure
            if on_failure is None:
                return work()
            from crdt.tables.index_database import Failure

            try:
                return work()
            except Failure as failure:
                self._forget()
                on_failure(failure)
                return work()

    def _forget(self) -> None:
        database = self._database
        self._database = None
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

    def leave_file(self) -> None:
        """In a forked child: forget the parent's file without closing it. A query builds the index in memory."""
        self._lock = RLock()  # a thread of the parent may have held it
        if self.is_in_file:
            self._database = None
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
        """Continue in the file of ``connection``. Its rows are reused if they were built with this ``definition``.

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

    def move_to_memory(self, doc: DocumentWriter) -> None:
        """Close its file, and continue with a copy of the rows. ``doc`` must have no open transaction."""
        from crdt.tables.index_database import Connection, Failure, IndexDatabase

        with self._lock:
            self.save(doc)
            if self._database is None or not self.is_in_file:
                return
            copy = Connection()
            try:
                self._database.commit({})
                self._database.connection.backup(copy)
                database = IndexDatabase(copy)
            except Failure:
                self._forget()
                return
            self._database.connection.close()
            self._database = database
            self.on_failure = None

    def _resume(self, doc: DocumentWriter, database: IndexDatabase, definition: bytes) -> None:
        """Reuse the rows that an earlier process has saved, and note what has changed since. Clear them if unusable."""
        hashed = (index_keys.HASHED, index_keys.UNHASHABLE)
        has_hashes = any(database.size_of(index_keys.KeySpan(at, *hashed)) for at in range(len(database.totals.fields)))
        # Python's hashes differ between processes, so stored keys that contain one would find nothing.
        if database.note("definition") != definition or has_hashes:
            database.clear(list(self._fields))
            return
        ids, self._stale_ranges = _decode_stale(database.note("stale") or b"")
        blocks = _blocks(doc, self.key)
        stored = database.note("blocks")
        if stored != _encode(blocks):
            blocks = _decode_blocks(stored or b"")
        # A validator may depend on a setting, so a record that it has refused gets another try. It also logs again.
        self._note_differences(doc, blocks, [*ids, *database.invalid_ids()])
        self._saved_blocks = blocks
        self._is_all_stale = False

    def doubt(self, doc: DocumentWriter) -> None:
        """Check a sample of the rows. They come from an earlier process, whose code may have been different."""

        def check() -> None:
            database = self._opened()
            for stored in () if self._is_all_stale else database.samples(_spread_ids(doc, self.key), SAMPLES):
                id, position = stored[:2]
                is_stale = id in self._stale or any(start <= position < end for start, end in self._stale_ranges)
                if not is_stale and repr(stored) != repr(self._row(doc, id, database.totals.fields)):
                    self._is_all_stale = True
                    return

        self._guarded(check)

    def begin_check(self) -> None:
        """Let ``check_step`` begin at the first row."""
        self._unchecked = [(b"", index_keys.END)]

    @property
    def has_unchecked(self) -> bool:
        return bool(self._unchecked) and self._database is not None

    def check_step(self, doc: DocumentWriter) -> bool:
        """Read a few records again, and correct their rows. Returns False if the database is damaged.

        Queries do not wait for this check, and use the unchecked rows meanwhile.
        """
        from crdt.tables.index_database import Failure

        with self._lock:
            if not self.has_unchecked:
                return True
            database = self._opened()
            try:
                while (self._stale or self.is_behind) and self._step(doc):  # these rows are not expected to match
                    if self.is_behind:
                        return True
                if not self._unchecked:  # all rows were built again
                    return True
                if not database.is_sound(*self._unchecked[-1], STEP_RECORDS):
                    return False
                self._take_from(self._unchecked, doc, database)
                ids = list(self._stale)
                had_rows = database.count_rows(ids)
                self._step(doc)
                # A row that was missing may still be in the totals.
                return database.count_rows(ids) == had_rows
            except Failure:
                return False

    def has_unsaved(self, doc: DocumentWriter, records_min: int) -> bool:
        """Whether its file lacks ``records_min`` records, the deletion of most rows, or the present blocks."""
        if self._database is None or not self.is_in_file or self._is_all_stale:
            return False
        totals = self._database.totals
        has_shrunk = (
            self._database.uncommitted > STEP_RECORDS + 2 * (totals.valid + totals.invalid) and not self.is_behind
        )
        return has_shrunk or self._database.uncommitted >= records_min or not self._has_saved(_blocks(doc, self.key))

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
        """Checkpoint SQLite's write-ahead log after ``save``. This waits for the disk, and blocks queries meanwhile."""
        from crdt.tables.index_database import Failure

        with self._lock, suppress(Failure):  # a query has begun the next transaction; the log waits for the next time
            if self._database is not None:
                self._database.connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")


def index_of(doc: DocumentWriter, key: str, model: PlainModel) -> Index:
    """Return the index for a table and model. The document keeps it, so that opening a table again is cheap."""
    indexes: dict[Any, Any] = doc.stale.indexes.setdefault(key, {})
    index: Index = indexes.pop(model, None) or Index(key, model)
    indexes[model] = index
    if len(indexes) > MODELS_MAX:
        indexes.pop(next(iter(indexes))).close()
    return index


def _blocks(doc: DocumentWriter, key: str) -> Blocks:
    return [() if store is None else blocks_of(store.children) for store in maps_of(doc, key)]


def _spread_ids(doc: DocumentWriter, key: str) -> list[str]:
    blocks, *_ = _blocks(doc, key)
    return [msgspec.msgpack.decode(block.first) for block in blocks[:: len(blocks) // SAMPLES + 1]]


def _ids_in_memory(doc: DocumentWriter, key: str) -> list[str]:
    """The ids of the records that do not follow from the blocks alone."""
    stores = (*maps_of(doc, key), doc.find((DEFAULT_MARKS, key), MapStore))
    return [id for store in stores if store is not None for id in keys_in_memory(store.children)]


def _joined(ranges: list[Positions]) -> list[Positions]:
    """Return the ranges sorted, with overlapping ones merged."""
    joined: list[Positions] = []
    for start, end in sorted(ranges):
        if joined:
            last_start, last_end = joined[-1]
            if start <= last_end:
                joined[-1] = (last_start, max(end, last_end))
                continue
        joined.append((start, end))
    return joined


_encode = msgspec.msgpack.Encoder().encode
_decode_blocks: Callable[[bytes], Any] = msgspec.msgpack.Decoder(list[list[Block]]).decode
_decode_stale = msgspec.msgpack.Decoder(tuple[list[str], list[Positions]]).decode
