"""``Table``: a mapping of ids to typed records."""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from contextlib import AbstractContextManager
from datetime import datetime
from types import TracebackType
from typing import Any, overload

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.core.value import Value
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.tables.api.rows import Rows
from gossamer.crdt.tables.api.unique import Unique, constraints_of
from gossamer.crdt.tables.authors import is_own_write_since
from gossamer.crdt.tables.change import FieldChange, PlainChange, RecordChange, field_changes, record_change, time_of
from gossamer.crdt.tables.edited_records import EditedRecord, note_stored
from gossamer.crdt.tables.edits import is_same
from gossamer.crdt.tables.filling import Filler
from gossamer.crdt.tables.lost_updates import edit_refusal, overlaps_in_number
from gossamer.crdt.tables.model import Sources, model_of
from gossamer.crdt.tables.reading import ABSENT, StoredRecord
from gossamer.crdt.tables.searches import Steps
from gossamer.crdt.tables.table_reader import TableReader
from gossamer.crdt.tables.trash import check_time
from gossamer.crdt.tables.unfit import query_error
from gossamer.crdt.tables.versions import reverted_versions, saved_versions


class Table[Record](Mapping[str, Record]):
    """A shared mapping of ids to records, sorted by id. A record is a dataclass, a pydantic model or a msgspec struct.

    Reads return copies: change a record with ``save`` or ``edit``, or assign it. Only the fields that differ are
    written, so concurrent edits of different fields both stay. A delete wins over a concurrent edit. Once any node has
    opened the table with ``trash=True``, it keeps the fields, so that ``undelete`` can bring the record back.

    A wrong value raises ``InvalidValue`` with the name of its field, and changes nothing. A stored record that does
    not fit the model still counts, and ``invalid`` lists it. Reading it raises ``InvalidValue``, and so does a query by
    a field that is missing or invalid in any record. With ``strict=False``, such a field counts as None, and results
    leave such a record out.
    """

    def __init__(
        self,
        doc: DocumentWriter,
        key: str,
        model: type[Record],
        index: str | Iterable[str] = (),
        strict: bool | None = None,
        trash: bool | None = None,
        unique: Unique = (),
    ) -> None:
        self._doc = doc
        self._key = key
        self._model = model_of(model)
        constraints = constraints_of(key, self._model, unique)
        self._rows = Rows(doc, key, self._model, self._model.indexed(index), trash, unique=constraints)
        self._strict = strict
        self._reader = TableReader(key, self._model, strict is not False)

    # -- reading -----------------------------------------------------------------------------------------------------

    def __getitem__(self, id: str) -> Record:
        record: Record = self.get(id, ABSENT)
        if record is ABSENT:
            raise KeyError(id)
        return record

    @overload
    def get(self, id: str, /) -> Record | None: ...
    @overload
    def get[Other](self, id: str, /, default: Record | Other) -> Record | Other: ...
    def get(self, id: str, /, default: Any = None) -> Any:
        """Return the record ``id``, or ``default`` if there is none."""
        plain = self._rows.get(id)
        return default if plain is ABSENT else self._record(id, plain)

    def __contains__(self, id: object) -> bool:
        return isinstance(id, str) and self._rows.get(id) is not ABSENT

    def __len__(self) -> int:
        return self._rows.index().count(self._doc)

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __reversed__(self) -> Iterator[str]:
        return reversed([*self.keys()])

    def keys(self) -> KeysView[str]:
        """Return the ids in their order. Like ``values`` and ``items``, it does not follow later changes."""
        return self._rows.index().ids(self._doc)

    def values(self) -> ValuesView[Record]:
        """Return the records, in the order of their ids. Each loop over the result builds new copies of them."""
        return self._read(self._reader.values)

    def items(self) -> ItemsView[str, Record]:
        """Return the ``(id, record)`` pairs, in the order of their ids."""
        return self._read(self._reader.items)

    def where(self, /, **fields: Any) -> dict[str, Record]:
        """Return the records whose fields have these values, by id. It is short for ``select(fields)``."""
        return self.select(fields)

    def select(
        self,
        where: Mapping[str, Any] | None = None,
        *,
        order: str | None = None,
        limit: int | None = None,
        offset: int = 0,
    ) -> dict[str, Record]:
        """Return the records that meet all conditions, by id. ``where`` has a value or a ``Range`` for some fields.

        ``order`` is a field, with a leading "-" for the highest value first. None is the lowest value, and equal
        values are ordered by id. The default is the order of the ids, which "-id" reverses unless the model has that
        field. The result skips ``offset`` records, and has at most ``limit``.

        With an index on the fields of the query, its cost grows with the size of the result. Without one, SQLite scans
        all records. An index is local. A node builds that of a large table in the background and keeps it on its disk;
        a query before ``space.ready()`` has returned finishes it at once.

        Raises ``InvalidValue`` for values that cannot be compared, such as a datetime without a time zone and a range
        with one. In an order, a time without a zone counts as UTC, as in SQL.
        """
        return self._read(self._reader.select, self._model.query(where, order, limit, offset))

    def count(self, where: Mapping[str, Any] | None = None) -> int:
        """Return the number of records that ``select(where)`` would return."""
        return self._read(self._reader.count, self._model.query(where))

    def sum(self, field: str, where: Mapping[str, Any] | None = None) -> Any:
        """Return the sum of ``field`` over the records of ``select(where)``. None counts as zero.

        The sum of decimals is exact.
        """
        return self._read(self._reader.sum, field, self._model.query(where))

    def changed(self, id: str) -> dict[str, FieldChange]:
        """Return who last wrote each field of the record ``id``, and when. Raises ``KeyError``."""
        authors = self._rows.authors(id).items()
        return field_changes(self._model, {key: (self._member(actor), time_ms) for key, (actor, time_ms) in authors})

    def invalid(self) -> dict[str, str]:
        """Return the ids of the stored records that do not fit the model, each with the reason."""
        return self._read(self._reader.invalid)

    # -- writing -----------------------------------------------------------------------------------------------------

    def __setitem__(self, id: str, record: Record) -> None:
        plain = self._model.checked_as(id, record, former=lambda: self._rows.get(id))
        self._rows.put(id, plain)
        note_stored(self, {id: record}, {id: plain})

    def add(self, record: Record) -> str:
        """Store ``record`` under a new id, and return that. Such ids are unique in the mesh, and sort by time."""
        return self._rows.add(self._model.checked(record, {}))

    def save(self, id: str, record: Record, *, base: Record) -> RecordChange[Record]:
        """Write what differs between ``base`` and ``record``, and return the change. Use it to save a form.

        ``base`` is the record as the form has shown it, so let the form change a deep copy. What others have written
        since then stays, and a counter gets the difference. In a list of models, items are matched by their field
        ``id``.

        Raises ``KeyError`` if the record was deleted, and ``InvalidValue`` if the result would not fit the model. It
        also raises that if it changes or removes an item without an ``id``, which another write has changed or removed.
        """
        old, new = saved_versions(self._model, id, base, record)
        before, after = self._rows.save(id, old, new)
        note_stored(self, {id: record}, {id: new})
        return self._own_change(id, before, after)

    def revert(self, change: RecordChange[Record]) -> RecordChange[Record]:
        """Undo a change from ``save`` or ``watch``. Returns the change that this makes, which you can revert in turn.

        A field that has got another value since then keeps that. A record that the change has created is deleted, and
        one that it has deleted is taken from the trash or else stored again, unless its id is in use. Otherwise it
        raises like ``save``.

        A revert is an ordinary write, so a second one of the same change subtracts from a counter again.
        """
        before, after = self._rows.revert(change.id, *reverted_versions(self._model, change))
        return self._own_change(change.id, before, after)

    def edit(self, id: str) -> AbstractContextManager[Record]:
        """Return a context manager that reads the record ``id``, and at its end writes what the block has changed.

        Changes that arrive in the meantime stay. An exception in the block writes nothing. Raises ``KeyError`` if there
        is no such record, or if it is deleted before the block ends. It raises ``InvalidValue`` like ``save`` if such a
        change cannot be merged, and if other code on this node has meanwhile changed a number that the block changes.

        An item that you put into a list is new, unless it equals one that was there or has the same ``id``. Frozen
        items are matched by their first field. A table warns once if a new item replaces one with the same first field.

        Without asyncio, a node runs nothing else for the first quarter of a second of the block. After that, only the
        writes of other threads wait for its end, in all spaces, unless the block itself waits for the node. If a
        thread reads the old record meanwhile and assigns it, both changes count, or the assignment raises
        ``InvalidValue``. Readers wait only for a ``transaction()``. For a dialog or a form, use ``save``.
        """
        return Edit(self, id)

    def update(self, records: Mapping[str, Record] | Iterable[tuple[str, Record]]) -> None:
        """Store any number of records. All are checked before the first is written, and each is written atomically.

        A node does nothing else until this returns. On a server, store a few thousand records in each call.
        """
        given = dict(records)
        checked = self._model.checked_all([*given.values()]) or map(self._model.checked_as, given, given.values())
        plains = dict(zip(given, checked, strict=True))
        self._rows.update(plains)
        note_stored(self, given, plains)

    def defaults(self, records: Mapping[str, Record]) -> None:
        """Declare initial records. Each is there once, loses to every write, and stays deleted once it is deleted."""
        if records:
            self._rows.declare({id: self._model.checked_as(id, record) for id, record in records.items()})

    def fill(self, field: str, function: Callable[[Record], Any]) -> int:
        """Store ``function(record)`` in ``field`` of each record that does not store it yet. Returns how many.

        Use it after you have added a field. The values lose to every concurrent write, so any node may call this at
        each start without overwriting a correction. Records that arrive later need another call.

        If the field has no default, the function gets an object with the stored fields as attributes. Records that do
        not fit the model for another reason are left out.

        It reads the whole table, and checks all values before it writes the first. A node does nothing else meanwhile.
        """
        filler = Filler(self._model, field, function)
        values: dict[str, Value] = {}
        for plains in self._rows.lacking(filler.key):
            values |= filler.values(plains, self._leave_out)
        return self._rows.fill(filler.key, values)

    def __delitem__(self, id: str) -> None:
        self._rows.delete(id)

    @overload
    def pop(self, id: str, /) -> Record: ...
    @overload
    def pop[Other](self, id: str, default: Other, /) -> Record | Other: ...
    def pop(self, id: str, /, *default: Any) -> Any:
        """Delete the record ``id`` and return it. If there is none, return ``default``, or raise ``KeyError``."""
        if default and id not in self:
            return default[0]
        record = self[id]
        del self[id]
        return record

    def clear(self) -> None:
        """Delete all records, also the invalid ones, each atomically."""
        self._rows.clear()

    def deleted(self) -> dict[str, FieldChange]:
        """Return the ids in the trash in their order, each with the member that deleted the record, and the time."""
        return {
            id: FieldChange(self._member(actor), time_of(time_ms))
            for part in self._rows.deleted()
            for id, (actor, time_ms) in part.items()
        }

    def undelete(self, id: str) -> None:
        """Bring the record ``id`` back from the trash, with all edits that were concurrent with its delete.

        Raises ``KeyError`` unless it is in the trash. A delete that this node has not received yet still wins.
        """
        self._rows.undelete(id)

    def empty_trash(self, *, before: datetime | None = None) -> int:
        """Delete the records in the trash for good, and return how many.

        With ``before``, which needs a time zone, it applies only to those whose time in ``deleted`` is earlier.
        It wins over a concurrent ``undelete``. With asyncio, a node does nothing else until this returns.
        """
        check_time(before)
        with self._doc.deleting(), self._doc.bulk():
            return sum(self._rows.empty_trash(before))

    def expire(self, *, before: str | datetime) -> int:
        """Delete the records whose ids sort before ``before``, and return how many. Use it to trim a log.

        Records have no automatic TTL, so call it regularly.

        ``before`` is an id, or a datetime with a time zone. A datetime applies only to ids of the form that ``add``
        returns, and is compared with the time in them, not with a field.

        Unlike ``del``, it leaves nothing behind, and also removes what earlier deletes have left. A concurrent edit
        does not bring a record back. Records that arrive later stay until the next call.

        It bypasses the trash, and also removes the records with such ids from there.

        Its cost grows with the number of ids that it removes. With asyncio, a node does nothing else until this
        returns, so on a server call it often enough to remove a few thousand records each time.
        """
        return self._rows.expire(self._rows.earlier_ids(before))

    def __repr__(self) -> str:
        return f"Table({self._key!r}, {self._model.name})"

    def _read[T](self, steps: Callable[..., Steps[T]], *arguments: Any) -> T:
        """Run a method of ``_reader``."""
        return self._rows.index().read(self._doc, self._reader, steps, arguments)

    def _leave_out(self, id: str, error: InvalidValue) -> None:
        """Log that a record does not fit the model, or raise with ``strict=True``."""
        if self._strict:
            raise query_error(self._key, id, error)
        unfit = self._rows.index().unfit
        unfit.note(id, error)
        unfit.report()

    def _record(self, id: str, plain: Value) -> Record:
        record: Record = self._reader.record(id, plain)
        return record

    def _member(self, actor: str) -> str:
        """Return the name to report for ``actor``. A bare document knows no members, so it is the actor itself."""
        return actor

    @property
    def _place(self) -> tuple[int, str]:
        return id(self._doc), self._key

    def _own_change(self, id: str, before: Value, after: Value) -> RecordChange[Record]:
        return record_change(self._model, PlainChange(id, before, after, self._member(self._doc.actor), local=True))


class Edit[Record](AbstractContextManager[Record]):
    """The context manager that ``Table.edit`` returns."""

    def __init__(self, table: Table[Record], id: str) -> None:
        self._table = table
        self._id = id

    def __enter__(self) -> Record:
        self._read = self._table._rows.existing(self._id)
        self._record = self._table._record(self._id, self._read.value)
        self._edited = EditedRecord(self._table, self._id, self._record)
        self._sources: Sources = {}
        self._old = self._table._model.plain(self._record, self._sources)
        self._version = self._table._doc.version()
        self._next_write = self._table._doc.upcoming
        return self._record

    def __exit__(
        self, kind: type[BaseException] | None, raised: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            return
        table = self._table
        new = table._model.checked_as(self._id, self._record, self._sources, lambda: self._old)
        if self._edited.stored is not ABSENT:
            if not is_same(self._edited.stored, new):
                table._rows.save(self._id, self._edited.stored, new)
            return
        self._edited.refuse_repeat(table._key, table._model.shape, self._old, new)
        is_current = self._version == table._doc.version()
        stored = self._read if is_current else table._rows.existing(self._id)
        if not is_current and self._undoes_own_write(stored, new):
            raise edit_refusal(table._key, self._id)
        table._rows.edit(stored, self._read, self._sources, self._old, new)

    def _undoes_own_write(self, stored: StoredRecord, new: Value) -> bool:
        """Whether other code of the same actor has meanwhile changed a number that this edit changes."""
        if type(stored.value) is not dict or is_same(stored.value, self._read.value):
            return False
        model = self._table._model
        versions = (self._old, model.normalised(stored.value), new)
        return any(
            overlaps_in_number(shape, *(version.get(key, ABSENT) for version in versions))
            for key, shape in model.shape.fields.items()
            if is_own_write_since(stored, key, self._next_write)
        )

    def __repr__(self) -> str:
        return f"{self._table._key}.edit({self._id!r})"
