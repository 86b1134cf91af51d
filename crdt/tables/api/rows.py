"""The untyped layer below ``Table``, with records as plain values. A node also serves its clients' tables with it."""

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from copy import copy
from datetime import datetime
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import ChangeTooLarge, InvalidValue
from gossamer.crdt.core.marks import TABLE_MARKS
from gossamer.crdt.core.path import Name
from gossamer.crdt.core.value import Value, canonical, check_key, checked_keys
from gossamer.crdt.defaults.declared import declare, would_declare
from gossamer.crdt.defaults.marks import Keys
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index import Index, index_of
from gossamer.crdt.tables.api.unique import Claims, Constraint
from gossamer.crdt.tables.authors import FieldAuthor, authors_of
from gossamer.crdt.tables.creating import create_records, surely_fits
from gossamer.crdt.tables.declared_names import has_declarations, refuse_declared
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.edits import EditOrigin, RecordCopy, is_equal, is_same
from gossamer.crdt.tables.expiry import EXPIRED_TOGETHER, earlier_ids, remove_records, timed_id
from gossamer.crdt.tables.filling import fill_field, lacks
from gossamer.crdt.tables.flat import READ_TOGETHER, are_rows, create_rows, plain_record, plain_records
from gossamer.crdt.tables.ignored_writes import refuse_ignored, with_lacking
from gossamer.crdt.tables.item_marks import watch_defaults
from gossamer.crdt.tables.model import PlainModel, Sources
from gossamer.crdt.tables.reading import ABSENT, StoredRecord, ids_in
from gossamer.crdt.tables.row_deletes import delete_usual_rows
from gossamer.crdt.tables.trash import (
    deletion_of,
    enable_trash,
    has_trash,
    marked_ids,
    purge_record,
    records_with_trash,
    trash_record,
    trash_records,
    undelete_record,
)
from gossamer.crdt.tables.versions import undone
from gossamer.crdt.tables.writing import RecordWriter, delete_record, write_lacking, write_together
from gossamer.crdt.tables.zones import check_zones
from gossamer.crdt.types.map import MapStore


class View(NamedTuple):
    """A record as it was ``stored`` when a client read it, and as the client's model has ``shown`` that."""

    stored: Any
    shown: Any


class Rows:
    """The records under ``key``. Its callers have checked each record that they pass with the model.

    If it ``is_restoring``, it writes versions that were stored before. Edits may have grown those beyond one change, so
    they may take several. The caller then decides whether times may be mixed (``zones``).

    A client's model may add or convert fields by code that its outline lacks. The client then passes ``views``, by id,
    so that such fields do not count as written.

    A write that would break one of the constraints in ``unique`` raises ``Duplicate``, and writes nothing.

    A write to a table that SQL has declared raises ``InvalidValue``, unless it ``is_from_sql``, which has checked it.
    """

    def __init__(
        self,
        doc: DocumentWriter,
        key: str,
        model: PlainModel,
        indexed: Collection[str] = (),
        trash: bool | None = None,
        is_restoring: bool = False,
        views: Mapping[str, View] | None = None,
        unique: Sequence[Constraint] = (),
        is_from_sql: bool = False,
    ) -> None:
        check_key(TABLE_MARKS + check_key(key))
        doc.target(key, MapStore, False)
        watch_defaults(doc, key, model.shape.item_defaults)
        self.doc = doc
        self.key = key
        self.unique = unique
        self._model = model
        self._indexed = (*indexed, *(constraint.fields[0] for constraint in unique))
        self._trash = trash  # None if the caller leaves it to the table
        self._is_restoring = is_restoring
        self._views = views or {}
        self._is_from_sql = is_from_sql
        self._is_atomic = True  # false only in the copies that ``_of_any_size`` makes
        self._is_as_stored = False  # true only in the copy with which ``revert`` puts back what was removed

    def get(self, id: str) -> Value:
        """Return the record, or ``ABSENT``."""
        return plain_record(self.doc, self.key, id)

    def existing(self, id: str) -> StoredRecord:
        """Read a record. Raises ``KeyError`` if it is absent."""
        stored = StoredRecord(self.doc, self.key, id)
        if stored.value is ABSENT:
            raise KeyError(id)
        return stored

    def index(self) -> Index:
        """Return the table's index, with the columns of this model."""
        index = index_of(self.doc, self.key)
        index.use(outlined(self._model), self._indexed)
        return index

    def authors(self, id: str) -> dict[str, FieldAuthor]:
        """Who last wrote each field, by its key. Raises ``KeyError``."""
        stored = self.existing(id)
        return authors_of(stored, self._model.shape.fields) if type(stored.value) is dict else {}

    def check_writable(self) -> None:
        if has_declarations(self.doc) and not self._is_from_sql:
            refuse_declared(self.doc, self.key)

    def put(self, id: str, plain: Value) -> None:
        """Make the record equal to ``plain``."""
        check_key(id)
        self._keep_unique({id: plain})
        if self._model.time_keys:
            self._with_times({id: plain}, self._store, [id], [plain])
        else:
            self._store([id], [plain])

    def put_all(self, plains: Mapping[str, Value]) -> None:
        """Like ``put`` for each, in a transaction that an error will undo."""
        ids = checked_keys(plains)
        self._keep_unique(plains)
        self._with_times(plains, self._store, ids, [*plains.values()])

    def _shown(self, id: str, stored: Value) -> Value:
        """Return a stored record as the writer's model shows it."""
        view = self._views.get(id)
        if view is None:
            return self._model.normalised(stored)
        if is_same(view.stored, stored):
            return view.shown
        # Another write came in between. Conversions may differ now, but the defaults still hold.
        return with_lacking(self._model.shape, self._model.normalised(stored), view.shown)

    def _with_times[T](self, fields: Mapping[str, Value], write: Callable[..., T], *arguments: Any) -> T:
        """Call ``write``, unless the ``fields`` that it writes, by id, would mix times with and without a zone."""
        if self._is_restoring or not self._model.time_keys or not fields:
            return write(*arguments)
        accepted = check_zones(self.doc, self.key, self._model, fields)
        result = write(*arguments)
        for times in accepted:
            times.version = self.doc.version()
        return result

    def _keep_unique(self, written: Mapping[str, Value], former: Sequence[Value] | None = None) -> None:
        """Check records that are about to be stored. For those that are already, pass their ``former`` versions."""
        if not self.unique:
            return
        if former is None:
            former = self._get_all([*written])
        for constraint in self.unique:
            claims = Claims(constraint)
            claims.look_up(self.doc, former, written)
            claims.check()

    @contextmanager
    def unique_at_end(self, ids: Iterable[str]) -> Iterator[None]:
        """Undo the block if it has made one of these records a duplicate, for writes whose result is not known before.

        The block is one change, and should write through ``unchecked``.
        """
        if not self.unique:
            yield
            return
        distinct = [*dict.fromkeys(ids)]
        former = self._get_all(distinct)
        with self.doc.together():
            yield
            self._keep_unique(dict(zip(distinct, self._get_all(distinct), strict=True)), former)

    def unchecked(self) -> Rows:
        """Return these rows without their constraints."""
        rows = copy(self)
        rows.unique = ()
        return rows

    def _get_all(self, ids: list[str]) -> list[Value]:
        parts = (ids[at : at + READ_TOGETHER] for at in range(0, len(ids), READ_TOGETHER))
        return [plain for part in parts for plain in plain_records(self.doc, self.key, part)]

    def _changed_times(self, id: str, old: Value, new: Value) -> dict[str, Value]:
        changed = {key: new.get(key) for key in self._model.time_keys if old.get(key) != new.get(key)}
        return {id: changed} if changed else {}

    def _of_any_size[T](self, id: str, write: Callable[[Rows], T]) -> T:
        """Call ``write`` for one change. If that is too large for a record that is restored, call it for several."""
        try:
            return write(self)
        except ChangeTooLarge:
            if not self._is_restoring or self.doc._transaction is not None:
                raise
        # Several changes cannot be undone, so any other error must show in a trial.
        trial = self._in_pieces(self._scratch())
        stored = self.get(id)
        if type(stored) is dict:
            trial._put(id, stored)
        write(trial)
        self._keep_unique({id: trial.get(id)})
        with self.doc.bulk():
            return write(self._in_pieces(self.doc))

    def _in_pieces(self, doc: DocumentWriter) -> Rows:
        rows = self.unchecked()
        rows.doc = doc
        rows._is_atomic = False
        return rows

    def _scratch(self) -> DocumentWriter:
        return type(self.doc)(self.doc.actor, None, None, keep_history=False)

    def _together(self) -> AbstractContextManager[None]:
        return self.doc.together() if self._is_atomic else nullcontext()

    def _store(self, ids: list[str], plains: list[Value]) -> None:
        """Write the records in their order. New ones that follow each other may share a change."""
        self.check_writable()
        if self._trash:
            enable_trash(self.doc, self.key)  # opening the table may have failed to store it, or was rolled back
        done = 0
        step = len(ids)
        while done < len(ids):
            part = slice(done, done + step)
            created = self._create(ids[part], plains[part])
            if not created and self._is_restoring:
                self._of_any_size(ids[done], partial(Rows._put, id=ids[done], plain=plains[done]))
            elif not created:
                self._put(ids[done], plains[done])
            done += created or 1
            step = 2 * created or 1  # so that records which exist are not examined again for each earlier one
            self._update_indexes()

    def _create(self, ids: list[str], plains: list[Value]) -> int:
        """Create the first records by a fast path, and return how many."""
        shape = self._model.shape
        if shape.is_flat:
            return create_rows(self.doc, self.key, shape, ids, plains, self._on_loaded)
        if self._is_as_stored:
            return 0  # the marks of its items depend on what they lack
        return create_records(self.doc, self.key, shape, ids, plains)

    def _on_loaded(self, ids: list[str], plains: list[Value]) -> None:
        index: Any = self.doc.stale.indexes.get(self.key)
        if index is not None:
            index.note_loaded(self.doc, ids, plains)

    def _update_indexes(self) -> None:
        index: Any = self.doc.stale.indexes.get(self.key)
        if index is not None:
            index.keep_up(self.doc)

    def _put(self, id: str, plain: Value) -> None:
        stored = StoredRecord(self.doc, self.key, id)
        writer = RecordWriter(stored, self._model.shape, is_atomic=self._is_atomic, is_as_stored=self._is_as_stored)
        if type(stored.value) is not dict:
            writer.create(plain)
            return
        old = self._shown(id, stored.value)
        if self._is_equal(old, stored.value) or self._is_equal(old, plain):
            writer.edit(old, plain)
        else:
            with self._together():
                writer.edit(old, plain)
                self._keep_shown(id, old, old, plain, with_lacking(self._model.shape, self.get(id), plain))
        if old != stored.value:  # the model has added its defaults
            write_lacking(StoredRecord(self.doc, self.key, id), self._model.shape, plain)

    def add(self, plain: Value) -> str:
        id = self.new_id()
        self.put(id, plain)
        return id

    def new_id(self) -> str:
        """Return a timestamp, and a hash of the dot of the next write.

        The timestamp only sorts the ids. It can repeat after a restart with a wrong clock, whereas a dot never does.
        """
        dot = f"{self.doc.actor}:{self.doc.upcoming}"
        suffix = hashlib.blake2b(dot.encode(), digest_size=4).digest()
        return timed_id(self.doc.hlc.tick(), suffix)

    def update(self, plains: Mapping[str, Value]) -> None:
        """Store each atomically, after all have passed ``try_out``."""
        ids = checked_keys(plains)
        values = [*plains.values()]
        with self.doc.bulk():
            if not self.are_rows(values):
                for id, plain in plains.items():
                    self.try_out(id, plain)
            self._keep_unique(plains)
            self._with_times(plains, self._store, ids, values)

    def declare(self, plains: dict[str, Value]) -> None:
        """Write these initial records, unless they were declared before."""
        self.check_writable()
        if self.unique:
            self._keep_unique({id: self._as_declared(id, plain) for id, plain in plains.items()})
        declare(self.doc, {self.key: plains}, {(self.key, id) for id in plains})

    def _as_declared(self, id: str, plain: Value) -> Value:
        """Return the record as it will be after this declaration, which may be ``ABSENT``."""
        stored = self.get(id)
        new = {key: value for key, value in plain.items() if would_declare(self.doc, (self.key, id, key))}
        if not new:
            return stored
        return stored | new if type(stored) is dict else new

    def are_rows(self, plains: list[Value]) -> bool:
        """Whether all can be written as rows. They would then pass ``try_out``."""
        return are_rows(self._model.shape, plains)

    def try_out(self, id: str, plain: Value) -> None:
        """Raise the error that storing this record would raise for its values or its size. It writes nothing."""
        check_key(id)
        if surely_fits(self.doc, self.key, self._model.shape, id, plain):
            return
        # It is invalid, or too large for one frame. A write to a temporary document decides, and names the field.
        try:
            canonical(plain)
            stored = StoredRecord(self._scratch(), self.key, id)
            RecordWriter(stored, self._model.shape, is_atomic=not self._is_restoring).create(plain)
        except InvalidValue as wrong:
            wrong.below(id)
            raise

    def save(
        self, id: str, base: Value, new: Value, sources: Sources | None = None, read: RecordCopy | None = None
    ) -> tuple[Value, Value]:
        """Write what differs between ``base`` and ``new``. Returns the record before and after. Raises ``KeyError``."""
        self.check_writable()
        write = partial(Rows._save, id=id, base=base, new=new, sources=sources, read=read)
        return self._with_times(self._changed_times(id, base, new), lambda: self._of_any_size(id, write))

    def _save(
        self, id: str, base: Value, new: Value, sources: Sources | None, read: RecordCopy | None
    ) -> tuple[Value, Value]:
        stored = self.existing(id)
        if type(stored.value) is not dict:
            self._model.record(stored.value)  # raises, since it has no fields to write to
        origin = EditOrigin(stored, sources, base, self._shown(id, stored.value), read)
        before = stored.value
        with self._together():
            RecordWriter(stored, self._model.shape, origin, self._is_atomic, self._is_as_stored).edit(base, new)
            after = self.get(id)
            self._keep_fit(id, before, after)
            if not self._is_equal(origin.current, before):
                self._keep_shown(id, origin.current, base, new, after)
            self._keep_unique({id: after}, [before])
        return before, after

    def edit(self, stored: StoredRecord, read: StoredRecord, sources: Sources, old: Value, new: Value) -> None:
        """Write what differs between ``old``, which is the model's view of ``read``, and ``new``."""
        self.check_writable()
        _, id = stored.path
        if stored is read or is_same(stored.value, read.value):
            origin = EditOrigin(read, sources)
            self._with_times(self._changed_times(id, old, new), self._edit, stored, origin, old, new)
        else:
            self.save(id, old, new, sources, RecordCopy(read.value, read.item_names))

    def _edit(self, stored: StoredRecord, origin: EditOrigin, old: Value, new: Value) -> None:
        _, id = stored.path
        writer = RecordWriter(stored, self._model.shape, origin)
        if self._is_equal(old, stored.value) or self._is_equal(old, new):
            with self.unique_at_end([id]):
                writer.edit(old, new)
            return
        with self.doc.together(), self.unique_at_end([id]):
            writer.edit(old, new)
            self._keep_shown(id, old, old, new, self.get(id))

    def edit_copy(
        self,
        id: str,
        read: Value,
        old: Value,
        new: Value,
        sources: Sources,
        names: dict[Keys, list[Name]] | None = None,
    ) -> None:
        """Like ``edit``, for a program that has only a copy of the record, which was ``read``. Raises ``KeyError``.

        Without the ``names`` that its list items had then, they are matched as in ``save``.
        """
        stored = self.existing(id)
        if is_same(stored.value, read):
            self.edit(stored, stored, sources, old, new)
        else:
            self.save(id, old, new, sources, None if names is None else RecordCopy(read, dict(names)))

    def revert(self, id: str, before: Value, after: Value) -> tuple[Value, Value]:
        """Undo the change from ``before`` to ``after``; None means no record. Returns and raises like ``save``."""
        restoring = copy(self)
        restoring._is_restoring = True
        restoring._is_as_stored = True
        now = self.get(id)
        if before is not None and after is not None:
            stored = self.existing(id).value
            normalised = self._shown(id, stored)
            # A field that is not stored cannot be as the change has left it, whatever its default is.
            current = {key: normalised.get(key, stored[key]) for key in stored} if type(stored) is dict else stored
            new = undone(self._model.shape, before, after, current)
            return self._with_times(self._changed_times(id, after, new), restoring.save, id, after, new)
        if after is not None and now is not ABSENT:
            self.delete(id)
        elif before is not None and now is ABSENT:
            if deletion_of(self.doc, self.key, id) is None:
                restoring.put(id, before)
            else:
                self.undelete(id)
        return now, self.get(id)

    def delete(self, id: str) -> None:
        """Delete a record. Raises ``KeyError`` if it is absent."""
        self.delete_all([id])

    def delete_all(self, ids: list[str]) -> None:
        """Delete these distinct records in their order. Raises ``KeyError`` at the first that is absent."""
        self.check_writable()
        if self._uses_trash():
            for id in ids:
                trash_record(self.existing(id))
        else:
            self._delete_for_good(ids, is_required=True)
        self._update_indexes()

    def _delete_for_good(self, ids: list[str], *, is_required: bool) -> None:
        for id in delete_usual_rows(self.doc, self.key, ids):
            if is_required:
                self.existing(id)
            delete_record(self.doc, self.key, id)

    def clear(self) -> None:
        """Delete all records, and leave their tombstones."""
        self.check_writable()
        parts = [list(plains) for plains in self._scan()]
        with self.doc.deleting(), self.doc.bulk():
            for ids in parts:
                if self._uses_trash():
                    trash_records(self.doc, self.key, ids)
                else:
                    self._delete_for_good(ids, is_required=False)

    def _uses_trash(self) -> bool:
        return has_trash(self.doc, self.key) if self._trash is None else self._trash

    def undelete(self, id: str) -> None:
        """Bring a record back. Raises ``KeyError`` unless it is in the trash."""
        self.check_writable()
        if self.unique:
            self._keep_unique({id: records_with_trash(self.doc, self.key, [id])[0]})
        if not undelete_record(self.doc, self.key, id):
            raise KeyError(id)
        self._update_indexes()

    def deleted(self) -> Iterator[dict[str, FieldAuthor]]:
        """Yield who deleted each record in the trash, by id. Each item is one step, and may be empty."""
        ids = marked_ids(self.doc, self.key)
        while part := list(islice(ids, EXPIRED_TOGETHER)):
            yield {id: deletion for id in part if (deletion := deletion_of(self.doc, self.key, id)) is not None}

    def empty_trash(self, before: datetime | None) -> Iterator[int]:
        """Delete for good what was moved to the trash before that time. Yields the number of records in each step."""
        purge = partial(purge_record, self.doc, self.key, before)
        ids = list(marked_ids(self.doc, self.key))
        for at in range(0, len(ids), EXPIRED_TOGETHER):
            with self.doc.deleting():
                count = write_together(self.doc.together, purge, ids[at : at + EXPIRED_TOGETHER])
            self._update_indexes()
            yield count

    def earlier_ids(self, before: str | datetime) -> list[str]:
        """Return the ids that ``Table.expire`` removes, in their order. Raises ``InvalidValue``."""
        return earlier_ids(self.doc, self.key, before)

    def expire(self, ids: list[str]) -> int:
        """Remove these records with their tombstones, and return how many existed.

        To let the event loop run meanwhile, call it for each part of ``earlier_ids``.
        """
        self.check_writable()
        count = 0
        with self.doc.deleting(), self.doc.bulk():
            for at in range(0, len(ids), EXPIRED_TOGETHER):
                count += remove_records(self.doc, self.key, ids[at : at + EXPIRED_TOGETHER])
                self._update_indexes()
        return count

    def lacking(self, field: str) -> Iterator[dict[str, Value]]:
        """Yield the records that do not store the key ``field``, by id. Each item is one step, and may be empty."""
        for plains in self._scan():
            yield {id: plain for id, plain in plains.items() if lacks(plain, field)}

    def fill(self, field: str, values: Mapping[str, Value]) -> int:
        """Store each value weakly under the key ``field``, if its record still lacks that. Returns how many did."""
        if not values:
            return 0  # also on a node that may only read
        self.check_writable()
        ids = [*map(check_key, values)]
        if field in self._model.time_keys:
            check_zones(self.doc, self.key, self._model, {id: {field: values[id]} for id in ids})
        if self.unique:
            stored = zip(ids, self._get_all(ids), strict=True)
            self._keep_unique({id: plain | {field: values[id]} for id, plain in stored if lacks(plain, field)})
        count = 0
        with self.doc.bulk():
            for at in range(0, len(ids), READ_TOGETHER):
                part = {id: values[id] for id in ids[at : at + READ_TOGETHER]}
                count += fill_field(self.doc, self.key, check_key(field), self._model.shape.at(field), part)
                self._update_indexes()
        return count

    def _scan(self) -> Iterator[dict[str, Value]]:
        """Yield all records by id, a few hundred at a time. It needs no index, and includes the invalid ones."""
        ids = ids_in(self.doc, self.key)
        while part := list(islice(ids, READ_TOGETHER)):
            plains = zip(part, plain_records(self.doc, self.key, part), strict=True)
            yield {id: plain for id, plain in plains if plain is not ABSENT}

    def _is_equal(self, one: Value, other: Value) -> bool:
        return bool(one == other) or is_equal(self._model.shape, one, other)

    def _keep_shown(self, id: str, current: Value, old: Value, new: Value, after: Value) -> None:
        """Reject a write that the model would not show. That needs a record that is not stored as it is shown."""
        try:
            refuse_ignored(self._model, current, old, new, after)
        except InvalidValue as wrong:
            wrong.below(id)
            raise

    def _keep_fit(self, id: str, before: Value, after: Value) -> None:
        """Reject a write that is invalid only together with what others wrote, since reading the record would raise."""
        try:
            self._model.record(after)
        except InvalidValue as wrong:
            if self._fits(before):
                wrong.below(id)
                raise

    def _fits(self, plain: Value) -> bool:
        with suppress(InvalidValue):
            self._model.record(plain)
            return True
        return False
