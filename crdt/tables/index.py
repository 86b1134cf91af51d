"""A table's query index: keeps an SQLite copy (``mirror``) of its valid records current, and runs queries on that.

A write only notes the id of its record. The next query reads the noted records again, unless a node has done that in
the meantime, a few in each turn of its loop.

In a file, the rows of a large table are saved together with the list of blocks that the table had then, and the ids
for which these blocks were out of date. Blocks are named by their content. So whatever has happened since, be it a
crash, a snapshot or a restored backup, only those ids and the blocks that differ have to be read again.

The rows also outlast a further index, and a model that gains fields (``signature``). New columns are then filled by
themselves, and only the blocks that have a gained field are read again.

All that holds only if the file is intact. So a check derives each row from its record again, in the background. It
corrects the rows that differ, and gives up a file whose structure is damaged.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterator, KeysView, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property, partial
from itertools import islice, repeat
from operator import is_
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar
from weakref import WeakValueDictionary

import msgspec

from gossamer.crdt.core.blocks import Block, position_of, unshared
from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.marks import DEFAULT_MARKS
from gossamer.crdt.core.paged import blocks_of, keys_in_memory
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.paging import is_large
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.cells import HASHED
from gossamer.crdt.tables.change_log import ChangeLog
from gossamer.crdt.tables.flat import plain_record, plain_records, search_blocks, stored_ids
from gossamer.crdt.tables.index_backlog import Backlog, Positions
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.mirror import Mirror
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.query import ALL, Query
from gossamer.crdt.tables.reading import ABSENT, ids_in, maps_of
from gossamer.crdt.tables.unfit import UnfitLog, is_strict, query_error
from gossamer.crdt.types.map import MapStore

if TYPE_CHECKING:
    from gossamer.crdt.tables.ids_view import IdsView
    from gossamer.crdt.tables.lookup import Lookup
    from gossamer.crdt.tables.mirror_table import MirrorTable, Summary
    from gossamer.crdt.tables.signature import Signature

T = TypeVar("T")

# The most models that have an index on one table. A notebook defines a new class in each run, so beyond this number the
# least recently used index is dropped.
MODELS_MAX = 4
STEP_RECORDS = 128  # records that one step reads. That takes 2 ms, or 40 ms if each is in another block
FILLED_RECORDS = 512  # records whose rows get their new cells in one step, which takes about twice as long
SEARCHED_BLOCKS = 32  # blocks that one step searches for new fields, in about the same time
# The sizes of a table that keeps its rows for a further index, or copies those of another model. A smaller one is built
# again in milliseconds. For a larger one, SQLite's single statement would hold the loop for over 0.3 s.
REUSED_ROWS = range(1000, 250_000)
STALE_MAX = 1024  # noted ids beyond which a local write updates the index, so that a bulk load cannot outrun it
UNSAVED_MIN = 8192  # changed rows that are not yet worth a commit, unless the table has got new blocks
UNSAVED_MAX = 65_536  # changed rows that are, however large the table. This bounds the time of a commit
WRITTEN_MAX = 1024  # ids that a commit lists by themselves, instead of all for which the blocks are out of date
# Follows the definition of rows with scanned fields. Stored indexes have it, so it is part of their format.
WITH_SCANNED = b"+scanned"
WITH_KEYLESS = b"+keyless"  # the same for rows that lack the keys of a new index

Blocks = list[Sequence[Block]]  # the blocks of each map that the table reads


class Records(NamedTuple):
    """Records that fit a model: their ids, the model's objects, and the stored values."""

    ids: list[str]
    objects: list[Any]
    plains: list[Value]


class Index:
    """The index of the table at ``key``. Queries raise ``InvalidValue``, and the errors of reading a block.

    The rows change only under ``mirror.lock``. A write only adds to the backlog. It waits for that lock only to
    copy the ids for a result of ``ids`` that is still in use.
    """

    def __init__(self, mirror: Mirror[Index], key: str, model: PlainModel) -> None:
        self.mirror = mirror
        self.key = key
        self.model = model
        self.unfit = UnfitLog(key)
        self.changes = ChangeLog()
        self.on_behind: Callable[[], None] | None = None  # called when there is enough work for a step
        self.on_change: Callable[[], None] | None = None  # called once, when its rows may no longer be as they were

        # The wanted columns. Both only grow, and ``_prepared`` adapts the table to them before each step.
        self._fields: dict[str, None] = {}  # the fields to index, as an ordered set
        self._needs_all_columns = False  # SQL has read the table

        # The rows match the document except for the backlog. Without a table no write is noted, so a new table begins
        # with all records stale, and a resumed one with those that differ from its notes.
        self.table: MirrorTable | None = None  # made at the first use. Only this class assigns it
        self._backlog = Backlog()
        self._views: WeakValueDictionary[int, IdsView] = WeakValueDictionary()  # no write has followed them

        # What the notes in the file say. The rows match ``_saved_blocks``, except for the note "stale" and the ids in
        # ``_written``. So each change of a row must add its id there, or set ``_written`` to None. If either attribute
        # is None, the next commit writes that note anew. Notes and rows are always committed together.
        self._definition = b""  # identifies the model. Without it, a later process does not reuse the rows
        self._signature: Signature | None = None  # without it, no other version of the model reuses them
        self._saved_blocks: Blocks | None = None
        self._written: list[str] | None = None

        self._name: str = mirror.register(f"{_prefix(key)}{_hash(_model_name(model))}", self)

    def add_fields(self, fields: Collection[str]) -> None:
        for field in fields:
            self._fields[field] = None

    # -- following the table -------------------------------------------------------------------------------------------

    def invalidate(self, id: str | None) -> None:
        """Note that a record may have changed. None stands for all records."""
        if id is not None:
            self.invalidate_all((id,))
            return
        self.changes.reset()
        self._detach_views()
        self._backlog.forget_loaded()
        if self.table is not None:
            self._backlog.add_all()
            self._report_change()
            if self.on_behind is not None:
                self.on_behind()

    def invalidate_all(self, ids: Sequence[str]) -> None:
        self.changes.add(ids)
        self._detach_views()
        self._backlog.take_loaded(ids)
        if self.table is None:
            return
        before = len(self._backlog.ids)
        self._backlog.add(ids)
        if self.on_change is not None:
            self._report_change()
        if self.on_behind is not None and before < STEP_RECORDS <= len(self._backlog.ids):
            self.on_behind()

    def note_loaded(self, doc: DocumentWriter, ids: Sequence[str], plains: Sequence[Value]) -> None:
        """Keep records that a bulk load has just stored, if a step will soon need them."""
        if self.on_behind is not None and len(ids) >= STEP_RECORDS and self.is_large(doc):
            self._backlog.add_loaded(ids, plains)

    def _report_change(self) -> None:
        on_change = self.on_change
        self.on_change = None
        if on_change is not None:
            on_change()

    def follow(self, doc: DocumentWriter, former: DocumentWriter) -> None:
        """Note what differs in ``doc``, which has replaced the document ``former``."""
        with self.mirror.lock:
            self.changes.reset()
            self._detach_views()
            self._backlog.forget_loaded()
            if self.table is not None:
                self._note_differences(doc, _blocks(former, self.key), _ids_in_memory(former, self.key))
                self._report_change()

    def _note_differences(self, doc: DocumentWriter, blocks: Blocks, ids: list[str]) -> None:
        """Note what must be read again, given that the index matches ``blocks`` except for ``ids``."""
        self._backlog.add((*ids, *_ids_in_memory(doc, self.key)))
        for before, now in zip(blocks, _blocks(doc, self.key), strict=True):
            if before is not now:
                differing = (*unshared(before, now), *unshared(now, before))
                self._backlog.add_ranges(map(_range_of, differing))

    def is_large(self, doc: DocumentWriter) -> bool:
        """Whether the table is so large that no query should have to build the index."""
        return any(store is not None and is_large(store) for store in maps_of(doc, self.key))

    @property
    def is_behind(self) -> bool:
        """Whether the next query would have more than one step to do."""
        return self._has_long_work or len(self._backlog.ids) >= STEP_RECORDS

    @property
    def _has_long_work(self) -> bool:
        """Whether each query has to wait for more than the noted ids."""
        if self.table is None or self._lacks_fields or self.table.summary.keyless:
            return True
        return self._backlog.is_all_stale or bool(self._backlog.ranges or self._backlog.unsearched)

    @property
    def _lacks_fields(self) -> bool:
        return self.table is None or not self._fields.keys() <= set(self.table.summary.indexed)

    def keep_up(self, doc: DocumentWriter) -> None:
        """Take steps after a local write, while too many ids are waiting."""
        lock = self.mirror.lock
        is_due = len(self._backlog.ids) > STALE_MAX and doc._transaction is None and not self.mirror.is_syncing
        if is_due and lock.acquire(blocking=False):
            try:
                while len(self._backlog.ids) > STALE_MAX:
                    self.step(doc)
            finally:
                lock.release()

    def step(self, doc: DocumentWriter) -> None:
        """Read some of the records that may have changed."""
        self.mirror.guarded(lambda: self._step(doc))

    def _step(self, doc: DocumentWriter) -> bool:
        """Do a little of the work that queries wait for. Returns False if there was none."""
        table = self._prepared(doc)
        backlog = self._backlog
        if backlog.ids:
            self._update_rows(doc, table)
        elif backlog.ranges:
            self._take_from(backlog.ranges, doc, table)
        elif backlog.unsearched:
            ((start, _),) = backlog.unsearched
            end, found = search_blocks(doc, self.key, backlog.new_keys, start, SEARCHED_BLOCKS)
            backlog.note_searched(end, map(_range_of, found))
        elif not table.summary.keyless:
            return False
        elif backlog.unfilled:
            self._fill(doc, table)
        else:
            with self._closing_at_error():
                table.finish_keys()
        return True

    @contextmanager
    def _closing_at_error(self) -> Iterator[None]:
        """After an error, even Ctrl-C, the summary may not match the table. So the next query builds all again."""
        try:
            yield
        except BaseException:
            self.mirror.close()
            raise

    def _update_rows(self, doc: DocumentWriter, table: MirrorTable) -> None:
        """Read a few of the noted records."""
        self._detach_views()
        ids = self._backlog.take(STEP_RECORDS)
        try:
            stored = self._backlog.take_loaded(ids) or plain_records(doc, self.key, ids)
            records, unfit = self._convert(ids, stored)
            rows = table.rows_of(*records)
        except BaseException:
            self._backlog.add(ids)
            raise
        with self._closing_at_error():
            has_changed = table.replace(ids, rows, unfit)
        if has_changed:
            self._report_change()
            if self._written is not None:
                self._written = self._written + ids if len(self._written) < WRITTEN_MAX else None

    def _prepared(self, doc: DocumentWriter) -> MirrorTable:
        """Return the SQLite table, with the wanted columns. If all records are stale, list them."""
        if self._lacks_fields:
            self._detach_views()
        table = self.table
        if table is None or (self._lacks_fields and not self._can_add_keys(table)):
            table = self._new_table()
        elif self._lacks_fields:
            with self._closing_at_error():
                table = self.table = table.with_indexed([it for it in self._fields if it not in table.summary.indexed])
            self._begin_fill(table)
        if self._needs_all_columns and not table.summary.has_all_columns:
            table.add_other_columns()
            self._begin_fill(table)
        if self._backlog.is_all_stale:
            self._backlog.clear()  # first, so that a write on another thread is either noted or listed below
            self._written = None
            self._backlog.add(reversed(_ids_in_memory(doc, self.key)))
            # The range ends at the last stored id, since the records that are added from now on are noted one by one.
            lasts = [blocks[-1].last for blocks in _blocks(doc, self.key) if blocks]
            self._backlog.add_ranges([(b"", max([table.last_position(), *lasts]) + b"\0")])
        return table

    def _can_add_keys(self, table: MirrorTable) -> bool:
        return table.summary.valid in REUSED_ROWS and not self._backlog.is_all_stale and self._fills_in_place

    @cached_property
    def _fills_in_place(self) -> bool:
        """Whether rows can get new cells alone. With validators, reading a record again may change any cell."""
        from gossamer.crdt.tables.mirror_database import CAN_ADD_IN_PLACE
        from gossamer.crdt.tables.outline import has_validators

        return CAN_ADD_IN_PLACE and not (isinstance(self.model, Model) and has_validators(self.model))

    def _begin_fill(self, table: MirrorTable) -> None:
        self._backlog.begin_fill(table.last_position() if table.summary.valid else None)

    def _fill(self, doc: DocumentWriter, table: MirrorTable) -> None:
        """Add the cells of new columns to some rows. No row may be stale, so the other cells need no second look."""
        if not self._fills_in_place:
            self._take_from(self._backlog.unfilled, doc, table)
            return
        ids = table.ids_between(*self._backlog.unfilled[-1], FILLED_RECORDS, only_valid=True)
        records, _ = self._convert(ids, plain_records(doc, self.key, ids))
        self._written = None  # it lacks the records in which only these fields were edited
        if len(records.ids) < len(ids):  # another thread has written meanwhile, or a row is damaged
            self._backlog.add(ids)
        elif ids:
            table.fill(*records)
        self._backlog.note_filled(ids[-1] if len(ids) == FILLED_RECORDS else None)

    def _drop_unused(self) -> None:
        """Make room for this index among the stored ones of its table."""
        database = self.mirror.database
        others = [name for name in database.names(_prefix(self.key)) if name != self._name]
        for name in others[MODELS_MAX - 1 :]:
            if name not in self.mirror.indexes:
                database.drop(name)

    def _new_table(self) -> MirrorTable:
        from gossamer.crdt.tables.mirror_table import MirrorTable

        self._name = self.mirror.register(self._name, self)  # another thread may have dropped it since this query began
        database = self.mirror.database
        self._drop_unused()
        # The former fields stay, or two programs that share a directory would build the index in turns.
        former = () if self.table is None else self.table.summary.indexed
        self.table = MirrorTable.create(database, self._name, self.model, [*dict.fromkeys((*former, *self._fields))])
        self._saved_blocks = None
        self._backlog.add_all()
        return self.table

    def _take_from(self, ranges: list[Positions], doc: DocumentWriter, table: MirrorTable, steps: int = 8) -> None:
        """Note ids for some steps from the last range: those in the table, and those that only the index still has."""

        def list_ids(start: bytes, end: bytes, count: int) -> list[str]:
            ids = list(islice(stored_ids(doc, self.key, start, end), count))
            if mirrored := table.ids_between(start, end, count):
                ids = sorted(dict.fromkeys(ids + mirrored), key=position_of)[:count]
            return ids

        self._backlog.expand(ranges, list_ids, steps * STEP_RECORDS)

    def _convert(self, ids: list[str], stored: list[Value]) -> tuple[Records, list[str]]:
        """Return those of the ``stored`` records that fit the model, and the ids of the others that exist."""
        if any(map(is_, stored, repeat(ABSENT))):
            ids = [id for id, plain in zip(ids, stored, strict=True) if plain is not ABSENT]
            stored = [plain for plain in stored if plain is not ABSENT]
        objects = self.model.records(stored)
        if objects is not None:
            return Records(ids, objects, stored), []
        records = Records([], [], [])
        unfit = []
        for id, plain in zip(ids, stored, strict=True):
            try:
                records.objects.append(self.model.record(plain))
            except InvalidValue as wrong:
                self.unfit.note(id, wrong)
                unfit.append(id)
            else:
                records.ids.append(id)
                records.plains.append(plain)
        return records, unfit

    def _caught_up(self, doc: DocumentWriter) -> MirrorTable:
        while (self._backlog.ids or self.is_behind) and self._step(doc):
            pass
        assert self.table is not None
        return self.table

    # -- queries -------------------------------------------------------------------------------------------------------

    def select(self, doc: DocumentWriter, query: Query) -> list[str]:
        """The ids of the result, in its order."""
        return self._answer(doc, lambda table: self._lookup(doc, table, query).ids())

    def ids(self, doc: DocumentWriter) -> KeysView[str]:
        """The ids of all valid records in their order. The result does not follow later changes."""
        from gossamer.crdt.tables.ids_view import FIRST_IDS, IdsView

        def view_of(table: MirrorTable) -> KeysView[str]:
            if table.summary.valid <= FIRST_IDS:
                return dict.fromkeys(self._lookup(doc, table, ALL).ids()).keys()
            view = IdsView(self.mirror, table, partial(self._scan_ids, doc))
            self._views[id(view)] = view
            return view

        return self._answer(doc, view_of)

    def _scan_ids(self, doc: DocumentWriter) -> Iterator[str]:
        """Yield the ids of the valid records, without the help of the rows."""
        ids = ids_in(doc, self.key)
        while part := [*islice(ids, FILLED_RECORDS)]:
            records, _ = self._convert(part, plain_records(doc, self.key, part))
            yield from records.ids

    def _detach_views(self) -> None:
        if self._views:
            with self.mirror.lock:
                for view in [*self._views.values()]:
                    view.detach()
                self._views.clear()

    def count(self, doc: DocumentWriter, query: Query) -> int:
        if not query.conditions:
            return self._answer(doc, lambda table: table.summary.valid)
        return self._answer(doc, lambda table: self._lookup(doc, table, query).count())

    def values(self, doc: DocumentWriter, query: Query, field: str) -> list[Any]:
        """What a sum of ``field`` adds for the records that match, in its order."""
        return self._answer(doc, lambda table: self._lookup(doc, table, query, field).values(field))

    def count_invalid(self, doc: DocumentWriter) -> int:
        return self._answer(doc, lambda table: table.summary.invalid)

    def count_left_out(self, doc: DocumentWriter, strict: bool | None) -> int:
        """Return how many records a query would leave out. It logs them, or raises for a strict table."""
        count = self.count_invalid(doc)
        if count and is_strict(self.model, strict):
            # If the first one fits by now, the others need another try too.
            for id, error in (self.invalid(doc, limit=1) or self.invalid(doc)).items():
                raise query_error(self.key, id, error)
            return self.count_invalid(doc)
        if count:
            self.unfit.report()
        return count

    def invalid(self, doc: DocumentWriter, limit: int | None = None) -> dict[str, InvalidValue]:
        """The first records that do not fit the model, each with its error, by id."""
        errors = {}
        for id in self._answer(doc, lambda table: list(islice(table.invalid_ids(), limit))):
            try:
                self.model.record(plain_record(doc, self.key, id))
            except InvalidValue as wrong:
                errors[id] = wrong.detached()
            else:  # its validator depends on something else, such as the time
                self.invalidate(id)
        return errors

    def _lookup(self, doc: DocumentWriter, table: MirrorTable, query: Query, summed: str | None = None) -> Lookup:
        from gossamer.crdt.tables.lookup import Lookup
        from gossamer.crdt.tables.scanned_fields import fields_to_store

        def read(ids: list[str]) -> list[Any]:
            plains = plain_records(doc, self.key, ids)
            return self.model.records(plains) or [*map(self.model.record, plains)]

        if fields := fields_to_store(table, self.model, query, summed, read):
            self._written = None  # it lacks the records in which only these fields were edited
            table.add_scanned(fields, read)
            if self.on_behind is not None:
                self.on_behind()  # so that the node saves the rows
        return Lookup(table, query, read)

    def _answer(self, doc: DocumentWriter, query: Callable[[MirrorTable], T]) -> T:
        def answer() -> T:
            table = self._caught_up(doc)
            try:
                return query(table)
            except BaseException:
                table.close_cursors()
                raise

        if doc.on_access is not None:
            doc.on_access()
        return self.mirror.guarded(answer)

    # -- statements ----------------------------------------------------------------------------------------------------

    def require_all_columns(self) -> None:
        """Mirror all fields from now on. Other queries do not wait while ``fill_step`` adds them to the rows."""
        self._needs_all_columns = True

    @property
    def is_far_behind(self) -> bool:
        """Whether ``complete`` would take more than a few steps. An index that was dropped has no work."""
        if self.mirror.indexes.get(self._name) is not self:
            return False
        if self.table is None or not self.table.summary.has_all_columns or self._has_long_work:
            return True
        return bool(self._backlog.unfilled) or len(self._backlog.ids) > STALE_MAX

    def fill_step(self, doc: DocumentWriter) -> None:
        """Take a step towards ``complete``."""

        def fill() -> None:
            if not self._step(doc) and self._backlog.unfilled:
                self._fill(doc, self._prepared(doc))

        self.mirror.guarded(fill)

    def complete(self, doc: DocumentWriter) -> MirrorTable:
        """Return the SQLite table, with all fields of all records. Call it through ``Mirror.guarded``."""
        self._prepared(doc)
        table = self._caught_up(doc)
        while self._backlog.unfilled:
            self._fill(doc, table)
            self._caught_up(doc)
        table.analyse()
        return table

    # -- saving --------------------------------------------------------------------------------------------------------

    def forget(self, is_intact: bool = True) -> None:
        """Begin again at the next use, since the database is being closed. A failure may have undone some rows."""
        for view in () if is_intact else self._views.values():
            view.forget_rows()
        if self.mirror.is_forked:
            self._views.clear()  # made during the fork. The child cannot write, so they can wait until they are used
        with suppress(Exception):  # the document is damaged too, so each view raises that when it is used
            self._detach_views()
        self.table = None
        self._definition = b""
        self._saved_blocks = None
        self._backlog.reset()
        self._report_change()

    def drop(self) -> None:
        """Delete the rows of this index, and remove it from the mirror."""

        def drop() -> None:
            self._detach_views()
            if self.table is not None:
                self.table.database.drop(self._name)
            self.forget()

        self.mirror.guarded(drop)
        self.mirror.unregister(self._name)

    @property
    def is_saved(self) -> bool:
        """Whether a later process can continue with its rows."""
        return bool(self._definition)

    def resume(self, doc: DocumentWriter, definition: bytes, signature: Signature | None = None) -> None:
        """Save its rows from now on, and continue with rows that were saved before.

        Those must have been built with the same ``definition``, or by a model that ``signature`` extends. Raises
        ``Failure`` and msgspec's errors.
        """
        with self.mirror.lock:
            self._definition = definition
            self._signature = signature
            if self.table is not None:
                return
            notes = self.mirror.database.notes(self._name)
            if notes.get("definition", b"").removesuffix(WITH_KEYLESS).removesuffix(WITH_SCANNED) != definition:
                for name in self._other_versions(doc):
                    if self._resume_from(doc, name):
                        break
                return
            summary = self._usable_summary(notes)
            if summary is not None:
                self._continue_with(doc, summary, notes)

    def _usable_summary(self, notes: Mapping[str, bytes]) -> Summary | None:
        from gossamer.crdt.tables.mirror_table import Summary
        from gossamer.crdt.tables.scanned_fields import scannable_fields

        summary = msgspec.msgpack.decode(notes["summary"], type=Summary)
        if any(HASHED in kinds for kinds in summary.kinds):
            return None  # Python's hashes differ between processes, so these keys would find nothing
        if any(field not in scannable_fields(self.model) for field in summary.scanned):
            return None  # the definition misses a new property of a class without a source file
        return summary

    def _continue_with(self, doc: DocumentWriter, summary: Summary, notes: Mapping[str, bytes]) -> MirrorTable:
        from gossamer.crdt.tables.mirror_table import MirrorTable

        table = MirrorTable(self.mirror.database, self._name, self.model, summary)
        ids, ranges = _decode_ids_and_ranges(notes["stale"])
        written, unfilled = _decode_ids_and_ranges(notes["written"])
        blocks = _blocks(doc, self.key)
        if notes["blocks"] != _encode(blocks):
            blocks = _decode_blocks(notes["blocks"])
        self._backlog.resume(ranges, unfilled)
        if summary.keyless:
            self._begin_fill(table)  # these keys are not counted yet, so some may be hashes of the other process
        # A record that did not fit is read again, so that it is logged again.
        self._note_differences(doc, blocks, [*ids, *written, *table.invalid_ids()])
        self.table = table
        self._needs_all_columns |= summary.has_all_columns
        self._saved_blocks = blocks
        self._written = written
        return table

    def _other_versions(self, doc: DocumentWriter) -> Iterator[str]:
        """Yield the names of the stored rows that other versions of the model have made, with current notes."""
        if self._signature is None or not self._fills_in_place or doc._transaction is not None:
            return
        names = self.mirror.database.names(_prefix(self.key))
        for name in sorted(names, key=lambda name: name != self._name):  # its own need no copy
            other = self.mirror.indexes.get(name)
            if other is not None:
                other.write_notes(doc, is_thorough=True)
            yield name

    def _resume_from(self, doc: DocumentWriter, name: str) -> bool:
        """Begin with the rows under ``name``, if this model only adds fields to theirs. Returns whether it does."""
        from gossamer.crdt.tables.signature import Signature

        assert self._signature is not None
        database = self.mirror.database
        notes = database.notes(name)
        summary = self._usable_summary(notes) if notes.get("signature") else None
        if summary is None or (name != self._name and summary.valid not in REUSED_ROWS):
            return False
        former = msgspec.msgpack.decode(notes["signature"], type=Signature)
        keys = self._signature.keys_gained_since(former, (*summary.indexed, *summary.scanned))
        if keys is None:
            return False
        with self._closing_at_error():
            if name != self._name:
                database.copy(name, self._name)
                summary.analysed = 0
                self._drop_unused()
            table = self._continue_with(doc, summary, notes)
            table.adapt_columns(len(summary.indexed), [it for it in former.fields if it not in summary.indexed])
            self._backlog.begin_search(keys)
            if summary.has_all_columns:
                self._begin_fill(table)  # besides the new fields, those that a factory or a property makes
        self._saved_blocks = None  # so that the next commit writes all notes
        return True

    def has_unsaved(self, doc: DocumentWriter) -> bool:
        """Whether the table has got new blocks since the last commit, or a large share of the rows has changed.

        With scattered ids, each commit writes most pages. So they become rarer as the table grows.
        """
        if self.table is None or not self.is_saved:
            return False
        rows = self.table.summary.valid + self.table.summary.invalid
        has_shrunk = self.table.uncommitted > STEP_RECORDS + 2 * rows and not self.is_behind
        has_many = self.table.uncommitted >= min(max(UNSAVED_MIN, rows // 2), UNSAVED_MAX)
        return has_shrunk or has_many or not self._has_saved_blocks(doc)

    def _has_saved_blocks(self, doc: DocumentWriter) -> bool:
        return self._saved_blocks is not None and all(map(is_, _blocks(doc, self.key), self._saved_blocks))

    def write_notes(self, doc: DocumentWriter, is_thorough: bool) -> None:
        """Describe its rows, which are about to be committed. ``is_thorough`` also records the progress of its work."""
        if self.table is None:
            return
        is_unchanged = not self.table.uncommitted and (not self.is_saved or self._has_saved_blocks(doc))
        if is_unchanged and not (is_thorough and self.is_saved and self._written is None):
            return
        table = self._prepared(doc) if self._backlog.is_all_stale else self.table
        definition = self._definition + WITH_SCANNED * bool(table.summary.scanned)
        definition += WITH_KEYLESS * bool(table.summary.keyless)
        if isinstance(self.model, Model) and self.model.has_made_defaults:
            definition = b""  # a factory may give other values in a later process. The signature allows for that
        notes = {"summary": _encode(table.summary), "definition": definition, "signature": b""}
        if self.is_saved:
            if self._signature is not None:
                notes["signature"] = _encode(self._signature)
            if is_thorough or self._written is None or not self._has_saved_blocks(doc):
                ids = list(dict.fromkeys((*self._backlog.ids, *_ids_in_memory(doc, self.key))))
                notes["stale"] = _encode((ids, self._backlog.stale_ranges))
                self._written = []
            if not self._has_saved_blocks(doc):
                self._saved_blocks = _blocks(doc, self.key)
                notes["blocks"] = _encode(self._saved_blocks)
            notes["written"] = _encode((self._written, self._backlog.unfilled))
        table.database.put_notes(self._name, notes)
        table.uncommitted = 0

    # -- checking ------------------------------------------------------------------------------------------------------

    def begin_check(self) -> None:
        """Let ``check_step`` begin at the first row."""
        self._backlog.begin_check()

    @property
    def has_unchecked(self) -> bool:
        return bool(self._backlog.unchecked) and self.table is not None

    def check_step(self, doc: DocumentWriter) -> bool:
        """Read a few records again, and correct their rows. Returns False if the database is damaged.

        Queries do not wait for this check, and use the unchecked rows meanwhile.
        """
        from gossamer.crdt.tables.mirror_database import Failure

        with self.mirror.lock:
            if not self.has_unchecked:
                return True
            try:
                while (self._backlog.ids or self.is_behind) and self._step(doc):  # stale rows need not match
                    if self.is_behind:
                        return True
                if not self._backlog.unchecked:  # all rows were built again
                    return True
                table = self._prepared(doc)
                if not table.is_sound(table.ids_between(*self._backlog.unchecked[-1], STEP_RECORDS)):
                    return False
                self._take_from(self._backlog.unchecked, doc, table, steps=1)
                counted = table.summary.valid + table.summary.invalid
                scanned = {field: dict(kinds) for field, kinds in table.summary.scanned.items()}
                self._step(doc)
                if table.summary.scanned != scanned:
                    return False  # a detail was damaged, so its correction has lowered the count of another kind
                # A row that was missing may still be in the summary.
                return table.summary.valid + table.summary.invalid == counted
            except (Failure, UnicodeDecodeError):
                return False


def index_of(doc: DocumentWriter, key: str, model: PlainModel) -> Index:
    """Return the index for a table and model. The document keeps it, so that opening a table again is cheap."""
    watch_defaults(doc, key, model.shape.item_defaults)
    indexes: dict[Any, Any] = doc.stale.indexes.setdefault(key, {})
    index: Index | None = indexes.get(model)
    if index is not None and len(indexes) == 1:
        return index
    mirror = mirror_of(doc) or Mirror()
    with mirror.lock:
        index = indexes.pop(model, None) or Index(mirror, key, model)
        indexes[model] = index
        if len(indexes) > MODELS_MAX:
            indexes.pop(next(iter(indexes))).drop()
    return index


def mirror_of(doc: DocumentWriter) -> Mirror[Index] | None:
    """Return the mirror that all indexes of ``doc`` share, or None if it has none."""
    index: Any
    for indexes in doc.stale.indexes.values():
        for index in indexes.values():
            return index.mirror  # type: ignore[no-any-return]
    return None


def _prefix(key: str) -> str:
    """How the names of a table's indexes begin. It is a hash, since SQLite refuses some names and confuses others."""
    return f"mirror:{_hash(key.encode())}:"


def _model_name(model: Any) -> bytes:
    if isinstance(model, Model):
        return f"{model.cls.__module__}.{model.cls.__qualname__}".encode(errors="replace")
    return bytes(model.outline.encode())


def _hash(raw: bytes) -> str:
    return hashlib.sha256(raw).hexdigest()[:16]


def _blocks(doc: DocumentWriter, key: str) -> Blocks:
    return [() if store is None else blocks_of(store.children) for store in maps_of(doc, key)]


def _range_of(block: Block) -> Positions:
    return block.first, block.last + b"\0"


def _ids_in_memory(doc: DocumentWriter, key: str) -> list[str]:
    """The ids of the records that do not follow from the blocks alone."""
    stores = (*maps_of(doc, key), doc.find((DEFAULT_MARKS, key), MapStore))
    return [id for store in stores if store is not None for id in keys_in_memory(store.children)]


_encode = msgspec.msgpack.Encoder().encode
_decode_blocks: Callable[[bytes], Any] = msgspec.msgpack.Decoder(list[list[Block]]).decode
_decode_ids_and_ranges = msgspec.msgpack.Decoder(tuple[list[str], list[Positions]]).decode
