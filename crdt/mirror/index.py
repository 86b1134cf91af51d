"""A table's query index: keeps an SQLite copy (``mirror``) of its records current, and answers its readers from that.

A write only notes the id of its record. The next query reads the noted records again, unless a node has done that in
the meantime, a few in each turn of its loop.

In a file, the rows of a large table are saved together with the list of blocks that the table had then, and the ids
for which these blocks were out of date. Blocks are named by their content. So whatever has happened since, be it a
crash, a snapshot or a restored backup, only those ids and the blocks that differ have to be read again.

All that holds only if the file is intact. So a check derives each row from its record again, in the background. It
corrects the rows that differ, and gives up a file whose structure is damaged.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Iterator, KeysView, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice, repeat
from operator import is_
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakKeyDictionary, WeakValueDictionary

from gossamer.crdt.core.blocks import position_of
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.paging import is_large
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index_backlog import Backlog, Positions
from gossamer.crdt.mirror.index_models import IndexModels
from gossamer.crdt.mirror.index_notes import Blocks, IndexNotes
from gossamer.crdt.mirror.mirror import Mirror
from gossamer.crdt.mirror.table_blocks import differing_ranges, ids_in_memory, table_blocks
from gossamer.crdt.tables.audit import Audit
from gossamer.crdt.tables.flat import READ_TOGETHER, plain_records, stored_ids
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.model import Model
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.reading import ABSENT, ids_in, maps_of
from gossamer.crdt.tables.searches import Found, NotCurrent, Request, Search, Steps, run_steps
from gossamer.crdt.tables.unfit import UnfitLog

if TYPE_CHECKING:
    from gossamer.crdt.mirror.ids_view import IdsView
    from gossamer.crdt.mirror.lookup import Lookup
    from gossamer.crdt.mirror.mirror_database import Snapshot
    from gossamer.crdt.mirror.mirror_table import Layout, MirrorTable
    from gossamer.crdt.tables.table_reader import TableReader


STEP_RECORDS = 128  # records that one step reads. That takes 2 ms, or 40 ms if each is in another block
FILLED_RECORDS = 512  # rows that get their new cells in one step, which takes about as long
STALE_MAX = 1024  # noted ids beyond which a local write updates the index, so that a bulk load cannot outrun it
UNSAVED_MIN = 8192  # changed rows that are not yet worth a commit, unless the table has got new blocks
UNSAVED_MAX = 65_536  # changed rows that are, however large the table. This bounds the time of a commit


class Follower(Protocol):
    """Another copy of a table's records."""

    def invalidate(self, key: str, ids: Sequence[str] | None) -> None:
        """These records of the table ``key`` may have changed. None stands for all."""

    def on_replaced(self) -> None:
        """Another document has replaced the table's."""


class Index:
    """The index of the table at ``key``. Queries raise ``InvalidValue``, and the errors of reading a block.

    The rows change only under ``mirror.lock``. A write only adds to the backlog. It waits for that lock only to
    copy the ids for a result of ``ids`` that is still in use.
    """

    def __init__(self, mirror: Mirror[Index], key: str) -> None:
        self.mirror = mirror
        self.key = key
        self.unfit = UnfitLog(key)
        self.audits: WeakKeyDictionary[Model, Audit] = WeakKeyDictionary()
        self.on_behind: Callable[[], None] | None = None  # called when there is enough work for a step
        self.on_change: Callable[[], None] | None = None  # called once, when its rows may no longer be as they were
        self.follower: Follower | None = None
        self.auditor: TableReader | None = None  # its audit is worth doing in the background
        self.is_shared = False  # other processes read its rows
        self._models = IndexModels()

        # The rows match the document except for the backlog. Without a table no write is noted, so a new table begins
        # with all records stale, and a resumed one with those that differ from its notes.
        self.table: MirrorTable | None = None  # made at the first use. Only this class assigns it
        self._backlog = Backlog()
        self._notes: IndexNotes | None = None  # set if a later process can continue with the rows
        self._views: WeakValueDictionary[int, IdsView] = WeakValueDictionary()  # no write has followed them
        self._lookups: dict[OutlinedModel, Lookup] = {}
        # Set while the rows show all writes and no open transaction, to a new object after each change.
        self._version: object | None = None
        mirror.indexes[key] = self

    def use(self, model: OutlinedModel, indexed: Collection[str] = ()) -> None:
        """Keep the columns of ``model``, and an SQLite index for each of the fields ``indexed``."""
        if not self._models.covers(model, indexed):
            with self.mirror.lock:
                self._models.add(model, indexed)
                self._lookups = {}
                self._expire()

    def audit(self, model: Model) -> Audit:
        audit = self.audits.get(model)
        return self.audits.setdefault(model, Audit()) if audit is None else audit

    # -- following the table -------------------------------------------------------------------------------------------

    def invalidate(self, id: str | None) -> None:
        """Note that a record may have changed. None stands for all records."""
        if id is not None:
            self.invalidate_all((id,))
            return
        if self.follower is not None:
            self.follower.invalidate(self.key, None)
        self._detach_views()
        self._backlog.forget_loaded()
        if self.table is not None:
            self._backlog.add_all()
            self._report_change()
            if self.on_behind is not None:
                self.on_behind()

    def invalidate_all(self, ids: Sequence[str]) -> None:
        if self.follower is not None:
            self.follower.invalidate(self.key, ids)
        self._detach_views()
        self._backlog.take_loaded(ids)
        if self.table is None:
            return
        before = len(self._backlog.ids)
        self._backlog.add(ids)
        self._report_change()
        if self.on_behind is not None and before < STEP_RECORDS <= len(self._backlog.ids):
            self.on_behind()

    def note_loaded(self, doc: DocumentWriter, ids: Sequence[str], plains: Sequence[Value]) -> None:
        """Keep records that a bulk load has just stored, if a step will soon need them."""
        if self.on_behind is not None and len(ids) >= STEP_RECORDS and self.is_large(doc):
            self._backlog.add_loaded(ids, plains)

    def _expire(self) -> None:
        """Stop other threads and processes from reading the rows."""
        self._version = None
        if self.is_shared:
            self.mirror.report_outdated()

    def _report_change(self) -> None:
        self._expire()
        on_change = self.on_change
        if on_change is not None:
            self.on_change = None
            on_change()

    def follow(self, doc: DocumentWriter, former: DocumentWriter) -> None:
        """Note what differs in ``doc``, which has replaced the document ``former``."""
        with self.mirror.lock:
            self._detach_views()
            self._backlog.forget_loaded()
            if self.table is not None:
                self._note_differences(doc, table_blocks(former, self.key), ids_in_memory(former, self.key))
                self._report_change()
        if self.follower is not None:
            self.follower.on_replaced()

    def _note_differences(self, doc: DocumentWriter, blocks: Blocks, ids: list[str]) -> None:
        """Note what must be read again, given that the index matches ``blocks`` except for ``ids``."""
        self._backlog.add((*ids, *ids_in_memory(doc, self.key)))
        self._backlog.add_ranges(differing_ranges(blocks, table_blocks(doc, self.key)))

    def is_large(self, doc: DocumentWriter) -> bool:
        """Whether the table is so large that no query should have to build the index."""
        return any(store is not None and is_large(store) for store in maps_of(doc, self.key))

    @property
    def is_behind(self) -> bool:
        """Whether the next query would have more than one step to do."""
        return self._has_long_work or len(self._backlog.ids) >= STEP_RECORDS

    @property
    def is_far_behind(self) -> bool:
        """Whether it would have more than a few."""
        return self._has_long_work or len(self._backlog.ids) > STALE_MAX

    @property
    def _has_long_work(self) -> bool:
        table = self.table
        if table is None or self._models.has_changed or table.schema.unfilled or table.unindexed:
            return True
        return self._backlog.is_all_stale or bool(self._backlog.ranges)

    @property
    def awaits_sqlite_index(self) -> bool:
        """Whether its next step is ``create_index``, which takes time in proportion to the table."""
        table = self.table
        if table is None or not table.unindexed or table.schema.unfilled or self._models.has_changed:
            return False
        return not (self._backlog.is_all_stale or self._backlog.ranges or len(self._backlog.ids) >= STEP_RECORDS)

    def create_index(self) -> None:
        """Create a missing SQLite index. It does not read the document, so any thread may call it."""
        with self.mirror.lock, self._closing_at_error():
            if self.table is not None and self.table.unindexed and not self.table.schema.unfilled:
                self.table.create_index()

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
        """Do a little of the work that queries wait for."""

        def step() -> None:
            if not self._update_step(doc):
                self._column_step()

        self.mirror.guarded(step)

    def _update_step(self, doc: DocumentWriter) -> bool:
        """Read some of the records that may have changed. Returns False if there were none."""
        table = self._prepared(doc)
        if self._backlog.ids:
            self._update_rows(doc, table)
        elif self._backlog.ranges:
            self._take_from(self._backlog.ranges, doc, table)
        else:
            return False
        return True

    def _column_step(self) -> None:
        table = self.table
        if table is not None and table.schema.unfilled:
            with self._closing_at_error():
                table.fill(FILLED_RECORDS)
        else:
            self.create_index()

    @contextmanager
    def _closing_at_error(self) -> Iterator[None]:
        """After an error, even Ctrl-C, the counts may not match the table. So the next query builds all again."""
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
            plains = self._backlog.take_loaded(ids) or plain_records(doc, self.key, ids)
            present = ids
            if any(map(is_, plains, repeat(ABSENT))):
                present = [id for id, plain in zip(ids, plains, strict=True) if plain is not ABSENT]
                plains = [plain for plain in plains if plain is not ABSENT]
            rows = table.rows_of(present, plains)
        except BaseException:
            self._backlog.add(ids)
            raise
        with self._closing_at_error():
            has_changed = table.replace(ids, rows)
        if has_changed:
            self._report_change()

    def _prepared(self, doc: DocumentWriter) -> MirrorTable:
        """Return the SQLite table, with the wanted columns. If all records are stale, list them."""
        table = self.table or self._new_table()
        if self._models.has_changed:
            with self._closing_at_error():
                table.adapt(*self._models.take_columns())
            # Plain records depend on the defaults that were watched when they were read.
            if self._models.gain_item_defaults():
                self._backlog.forget_loaded()
                self._backlog.add_all()
            watch_defaults(doc, self.key, self._models.item_defaults)
        if self._backlog.is_all_stale:
            self._backlog.clear()  # first, so that a write on another thread is either noted or listed below
            if self._notes is not None:
                self._notes.forget_stale()
            self._backlog.add(reversed(ids_in_memory(doc, self.key)))
            # The range ends at the last stored id, since the records that are added from now on are noted one by one.
            lasts = [blocks[-1].last for blocks in table_blocks(doc, self.key) if blocks]
            self._backlog.add_ranges([(b"", max([table.last_position(), *lasts]) + b"\0")])
        return table

    def _new_table(self) -> MirrorTable:
        from gossamer.crdt.mirror.mirror_table import MirrorTable

        columns, _ = self._models.take_columns()
        affinities: list[str] = [column.affinity for column in columns.values()]
        self.table = MirrorTable.create(self.mirror.database, self._name, self._new_log(), affinities)
        self._models.has_changed = True
        self._backlog.add_all()
        if self._notes is not None:
            self._notes = IndexNotes()
        return self.table

    @property
    def _name(self) -> str:
        """The name of its SQLite table. It is a hash, since SQLite refuses some names and confuses others."""
        return f"mirror:{hashlib.sha256(self.key.encode()).hexdigest()[:16]}"

    def _new_log(self) -> bytes:
        return b"%d" % next(self.mirror.log_numbers)

    def _take_from(self, ranges: list[Positions], doc: DocumentWriter, table: MirrorTable, steps: int = 8) -> None:
        """Note ids for some steps from the last range: those in the table, and those that only the index still has."""

        def list_ids(start: bytes, end: bytes, count: int) -> list[str]:
            ids = list(islice(stored_ids(doc, self.key, start, end), count))
            if mirrored := table.ids_between(start, end, count):
                ids = sorted(dict.fromkeys(ids + mirrored), key=position_of)[:count]
            return ids

        self._backlog.expand(ranges, list_ids, steps * STEP_RECORDS)

    def _caught_up(self, doc: DocumentWriter) -> MirrorTable:
        """Return the table with current rows. New columns may still be unfilled."""
        table = self.table
        if self._version is not None and table is not None:
            return table
        while self._update_step(doc):
            pass
        table = self._prepared(doc)
        while table.unindexed and not table.schema.unfilled:
            self.create_index()
        table.analyse()
        if doc._transaction is None:
            self._version = object()
            if self._backlog.ids or self._backlog.is_all_stale:  # another thread has written meanwhile
                self._version = None
        return table

    def complete(self, doc: DocumentWriter) -> MirrorTable:
        """Return the table, with all columns of all records. Call it through ``Mirror.guarded``."""
        table = self._caught_up(doc)
        while table.schema.unfilled or table.unindexed:
            self._column_step()
        return table

    def shared_layout(self, doc: DocumentWriter) -> Layout | None:
        if not self.is_shared or (self.is_far_behind and self.is_large(doc)):
            return None
        return self.complete(doc).layout

    # -- queries -------------------------------------------------------------------------------------------------------

    def read[T](
        self, doc: DocumentWriter, reader: TableReader, steps: Callable[..., Steps[T]], arguments: Any = ()
    ) -> T:
        """Run ``steps``, a method of ``reader``, with these further ``arguments``."""
        model = reader.described.outlined
        audit = self.audit(reader.model)
        return self._with_rows(doc, lambda _: run_steps(steps(audit, *arguments), partial(self._answer, doc, model)))

    def answer(self, doc: DocumentWriter, model: OutlinedModel, request: Request) -> Any:
        """Answer one request of a reader in another process."""
        return self._with_rows(doc, lambda _: self._answer(doc, model, request))

    def search[T](self, doc: DocumentWriter, model: OutlinedModel, search: Search, use: Callable[[Found], T]) -> T:
        """Return what ``use`` makes of the answer, whose rows it need not read to their end."""

        def used(_: MirrorTable) -> T:
            connection = self.complete(doc).database.connection
            return use(self.lookup(model).search(connection, search))

        return self._with_rows(doc, used)

    def with_table[T](self, doc: DocumentWriter, use: Callable[[MirrorTable], T]) -> T:
        """Return what ``use`` makes of the complete table. Inside a transaction, that has its writes."""
        return self._with_rows(doc, lambda _: use(self.complete(doc)))

    def snapshot(self, doc: DocumentWriter, model: OutlinedModel) -> tuple[Snapshot, Lookup]:
        """Return the present rows, for a search that takes many turns."""

        def taken(_: MirrorTable) -> tuple[Snapshot, Lookup]:
            self.complete(doc)
            return self.mirror.snapshot(doc), self.lookup(model)

        return self._with_rows(doc, taken)

    def _answer(self, doc: DocumentWriter, model: OutlinedModel, request: Request) -> Any:
        table = self._caught_up(doc)
        try:
            return self.lookup(model).answer(table.database.connection, request)
        except NotCurrent:
            self.use(model)  # further models may have displaced it
            table = self.complete(doc)
            return self.lookup(model).answer(table.database.connection, request)

    def lookup(self, model: OutlinedModel) -> Lookup:
        """Return the present table as ``model`` sees it. The caller holds the lock."""
        assert self.table is not None
        layout = self.table.layout
        lookup = self._lookups.get(model)
        if lookup is None or lookup.layout is not layout:
            from gossamer.crdt.mirror.lookup import Lookup

            lookup = self._lookups[model] = Lookup(layout, model)
        return lookup

    def count(self, doc: DocumentWriter) -> int:
        return self._with_rows(doc, lambda table: table.counts.rows)

    def ids(self, doc: DocumentWriter) -> KeysView[str]:
        """The ids of all records in their order. The result does not follow later changes."""
        from gossamer.crdt.mirror.ids_view import FIRST_IDS, IdsView

        def view_of(table: MirrorTable) -> KeysView[str]:
            if table.counts.rows <= FIRST_IDS:
                return {id: None for (id,) in table.ids()}.keys()
            view = IdsView(self.mirror, table, partial(self._scan_ids, doc))
            self._views[id(view)] = view
            return view

        return self._with_rows(doc, view_of)

    def _scan_ids(self, doc: DocumentWriter) -> Iterator[str]:
        """Yield the ids of the records, without the help of the rows."""
        ids = ids_in(doc, self.key)
        while part := [*islice(ids, READ_TOGETHER)]:
            plains = plain_records(doc, self.key, part)
            yield from (id for id, plain in zip(part, plains, strict=True) if plain is not ABSENT)

    def _detach_views(self) -> None:
        if self._views:
            with self.mirror.lock:
                for view in [*self._views.values()]:
                    view.detach()
                self._views.clear()

    def _with_rows[T](self, doc: DocumentWriter, work: Callable[[MirrorTable], T]) -> T:
        if doc.on_access is not None:
            doc.on_access()
        return self.mirror.guarded(lambda: work(self._caught_up(doc)))

    @property
    def has_unaudited(self) -> bool:
        return self.auditor is not None and not self.audit(self.auditor.model).is_whole

    def audit_step(self, doc: DocumentWriter) -> None:
        reader = self.auditor
        assert reader is not None
        self.read(doc, reader, lambda audit: audit.update(reader.described, STEP_RECORDS))

    # -- queries of other threads --------------------------------------------------------------------------------------

    def current_answers(self, model: OutlinedModel) -> CurrentAnswers:
        """Raises ``NotCurrent`` unless the rows are."""
        version = self._version
        if version is None:
            raise NotCurrent
        return CurrentAnswers(self, model, version)

    def refresh(self, doc: DocumentWriter) -> None:
        """Make the rows current for other threads, unless that is work for the background."""
        if not (self.is_far_behind and self.is_large(doc)):
            self._with_rows(doc, lambda _: self.complete(doc))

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
        self._notes = None
        self._backlog.reset()
        self._report_change()

    @property
    def is_saved(self) -> bool:
        """Whether a later process can continue with its rows."""
        return self._notes is not None

    def resume(self, doc: DocumentWriter) -> None:
        """Save its rows from now on, and continue with rows that were saved before.

        Raises ``Failure``, ``InvalidValue`` and msgspec's errors.
        """
        with self.mirror.lock:
            self._notes = IndexNotes()
            database = self.mirror.database
            saved = None if self.table is not None else self._notes.load(database, self._name, self._new_log())
            if saved is not None:
                self._models.inherit(saved.models)
                self._backlog.resume(saved.ranges)
                self._note_differences(doc, self._notes.blocks_or(table_blocks(doc, self.key)), saved.ids)
                self.table = saved.table

    def has_unsaved(self, doc: DocumentWriter) -> bool:
        """Whether the table has got new blocks since the last commit, or a large share of the rows has changed.

        With scattered ids, each commit writes most pages. So they become rarer as the table grows.
        """
        if self.table is None or self._notes is None:
            return False
        rows = self.table.counts.rows
        has_shrunk = self.table.uncommitted > STEP_RECORDS + 2 * rows and not self.is_behind
        has_many = self.table.uncommitted >= min(max(UNSAVED_MIN, rows // 2), UNSAVED_MAX)
        return has_shrunk or has_many or not self._notes.has_blocks(table_blocks(doc, self.key))

    def write_notes(self, doc: DocumentWriter, is_thorough: bool) -> None:
        """Describe its rows, which are about to be committed. ``is_thorough`` also records the progress of its work."""
        if self.table is None:
            return
        notes = self._notes
        if notes and (is_thorough or self.table.uncommitted or not notes.has_blocks(table_blocks(doc, self.key))):
            table = self._prepared(doc)

            def stale() -> tuple[list[str], list[Positions]]:
                return [*dict.fromkeys((*self._backlog.ids, *ids_in_memory(doc, self.key)))], self._backlog.ranges

            notes.write(table, self._models.saved(), table_blocks(doc, self.key), stale, is_thorough)
        self.table.uncommitted = 0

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
        from gossamer.crdt.mirror.mirror_database import Failure

        with self.mirror.lock:
            if not self.has_unchecked:
                return True
            try:
                while self._update_step(doc):  # stale rows need not match
                    if self.is_behind:
                        return True
                if not self._backlog.unchecked:  # all rows were built again
                    return True
                table = self._prepared(doc)
                if not table.is_sound(table.ids_between(*self._backlog.unchecked[-1], STEP_RECORDS)):
                    return False
                self._take_from(self._backlog.unchecked, doc, table, steps=1)
                rows = table.counts.rows
                logged = table.counts.logged
                self._update_step(doc)
                table.may_miscount |= table.counts.logged != logged
                if table.may_miscount and not self._backlog.unchecked:
                    table.recount_times()
                    self._expire()
                return table.counts.rows == rows  # a row that was missing may still be in the count
            except Failure, UnicodeDecodeError:
                return False


class CurrentAnswers:
    """Reads the rows on any thread, without the document. Raises ``NotCurrent`` once they have changed.

    It holds the lock only for each answer, so the program's validators run without it.
    """

    __slots__ = ("_index", "_model", "_version")

    def __init__(self, index: Index, model: OutlinedModel, version: object) -> None:
        self._index = index
        self._model = model
        self._version = version

    def call[T](self, method: Callable[..., T], *arguments: Any) -> T:
        """Call ``method`` with a ``Lookup``, its connection and these ``arguments``."""
        index = self._index
        with index.mirror.lock:
            table = index.table
            if index._version is not self._version or table is None:
                raise NotCurrent
            try:
                return method(index.lookup(self._model), table.database.connection, *arguments)
            except table.database.failures:  # the node's thread repairs the mirror
                raise NotCurrent from None

    def count(self) -> int:
        index = self._index
        return self.call(lambda *_: index.table.counts.rows if index.table else 0)

    def answer(self, request: Request) -> Any:
        return self.call(lambda lookup, connection: lookup.answer(connection, request))


def index_of(doc: DocumentWriter, key: str) -> Index:
    """Return the index of a table. The document keeps it, so that opening a table again is cheap."""
    indexes: dict[str, Any] = doc.stale.indexes
    if key not in indexes:
        mirror = mirror_of(doc) or Mirror()
        with mirror.lock:
            if key not in indexes:
                indexes[key] = Index(mirror, key)
    index: Index = indexes[key]
    return index


def mirror_of(doc: DocumentWriter) -> Mirror[Index] | None:
    """Return the mirror that all indexes of ``doc`` share, or None if it has none."""
    index: Any
    for index in doc.stale.indexes.values():
        return index.mirror  # type: ignore[no-any-return]
    return None
