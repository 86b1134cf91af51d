"""``Table``: a mapping of ids to typed records."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, Generic, TypeVar, overload

from crdt.core.errors import InvalidValue
from crdt.core.marks import TABLE_MARKS
from crdt.core.value import Value, canonical, check_key
from crdt.defaults.declared import declare
from crdt.engine.writer import Writer
from crdt.tables.index import Index, index_of
from crdt.tables.model import Sources, model_of
from crdt.tables.reading import ABSENT, Stored
from crdt.tables.writing import RecordWriter, delete_record
from crdt.types.map import MapStore

Record = TypeVar("Record")
Other = TypeVar("Other")

SMALL_RECORD_BYTES = 512  # such a record surely has keys, values and a change of allowed sizes


class Table(Mapping[str, Record], Generic[Record]):
    """A shared mapping of ids to records, sorted by id. A record is a dataclass, a pydantic model or a msgspec struct.

    Reads return copies: change a record with ``edit``, or assign it. Only the fields that differ are written, so
    concurrent edits of different fields both stay. A delete wins over a concurrent edit.

    A wrong value raises ``InvalidValue`` with the name of its field, and changes nothing. A stored record that does
    not fit the model raises the same when it is read by its id. Iteration, ``len`` and ``where`` leave it out, and
    ``invalid`` lists it.
    """

    def __init__(self, doc: Writer, key: str, model: type[Record], index: str | Iterable[str] = ()) -> None:
        check_key(TABLE_MARKS + check_key(key))
        doc.target(key, MapStore, False)
        self._doc = doc
        self._key = key
        self._model = model_of(model)
        self._indexed = (index,) if isinstance(index, str) else tuple(index)
        for field in self._indexed:
            self._model.check_field(field)

    # -- reading -----------------------------------------------------------------------------------------------------

    def __getitem__(self, id: str) -> Record:
        return self._record(self._existing(id))

    @overload
    def get(self, id: str, /) -> Record | None: ...
    @overload
    def get(self, id: str, /, default: Record | Other) -> Record | Other: ...
    def get(self, id: str, /, default: Any = None) -> Any:
        """Return the record ``id``, or ``default`` if there is none."""
        stored = Stored(self._doc, self._key, id)
        return default if stored.value is ABSENT else self._record(stored)

    def __contains__(self, id: object) -> bool:
        return isinstance(id, str) and Stored(self._doc, self._key, id).value is not ABSENT

    def __len__(self) -> int:
        return len(self._index().valid)

    def __iter__(self) -> Iterator[str]:
        return iter(self.keys())

    def __reversed__(self) -> Iterator[str]:
        return iter(sorted(self._index().valid, reverse=True))

    def keys(self) -> KeysView[str]:
        """Return the ids in their order. Like ``values`` and ``items``, it does not follow later changes."""
        return dict.fromkeys(sorted(self._index().valid)).keys()

    def values(self) -> ValuesView[Record]:
        """Return the records, in the order of their ids."""
        return self.where().values()

    def items(self) -> ItemsView[str, Record]:
        """Return the ``(id, record)`` pairs, in the order of their ids."""
        return self.where().items()

    def where(self, /, **fields: Any) -> dict[str, Record]:
        """Return the records whose fields have these values, by id. Without an index, it reads all records.

        An index is local and in memory. The first query after a start or a snapshot builds it from all records.
        """
        wanted = {name: self._model.field_value(name, value) for name, value in fields.items()}
        found = {}
        for id in sorted(self._index().candidates(wanted)):
            record = self[id]
            if all(getattr(record, name) == value for name, value in wanted.items()):
                found[id] = record
        return found

    def invalid(self) -> dict[str, str]:
        """Return the ids of the stored records that do not fit the model, each with the reason."""
        return dict(sorted(self._index().invalid.items()))

    # -- writing -----------------------------------------------------------------------------------------------------

    def __setitem__(self, id: str, record: Record) -> None:
        self._save(id, self._checked(id, record))

    def add(self, record: Record) -> str:
        """Store ``record`` under a new id, and return that. Such ids are unique in the mesh, and sort by time."""
        author = hashlib.blake2b(self._doc.actor.encode(), digest_size=4).digest()
        id = base64.b32hexencode(self._doc.hlc.tick().to_bytes(8) + author).decode().rstrip("=").lower()
        self._save(id, self._model.checked(record, {}))
        return id

    def edit(self, id: str) -> AbstractContextManager[Record]:
        """Return a context manager that reads the record ``id``, and at its end writes what the block has changed.

        Changes that arrive in the meantime stay. An exception in the block writes nothing. Raises ``KeyError`` if there
        is no such record, or if it is deleted before the block ends.

        In a list of models, an item that you assign is matched by its field ``id``, or else by its first field. Without
        asyncio, the node waits during the block, so keep it short.
        """
        return _Edit(self, id)

    def update(self, records: Mapping[str, Record] | Iterable[tuple[str, Record]]) -> None:
        """Store any number of records, each as one change. All are checked before the first is written.

        A node does nothing else until this returns. On a server, store a few thousand records in each call.
        """
        checked = {id: self._checked(id, record) for id, record in dict(records).items()}
        with self._doc.bulk():
            for id, plain in checked.items():
                self._try_out(id, plain)
            for id, plain in checked.items():
                self._save(id, plain)

    def defaults(self, records: Mapping[str, Record]) -> None:
        """Declare initial records. Each is there once, loses to every write, and stays deleted once it is deleted."""
        if records:
            checked = {id: self._checked(id, record) for id, record in records.items()}
            declare(self._doc, {self._key: checked}, {(self._key, id) for id in checked})

    def __delitem__(self, id: str) -> None:
        self._existing(id)
        delete_record(self._doc, self._key, id)

    @overload
    def pop(self, id: str, /) -> Record: ...
    @overload
    def pop(self, id: str, default: Other, /) -> Record | Other: ...
    def pop(self, id: str, /, *default: Any) -> Any:
        """Delete the record ``id`` and return it. If there is none, return ``default``, or raise ``KeyError``."""
        if default and id not in self:
            return default[0]
        record = self[id]
        del self[id]
        return record

    def clear(self) -> None:
        """Delete all records, also the invalid ones, each as one change."""
        index = self._index()
        with self._doc.bulk():
            for id in sorted([*index.valid, *index.invalid]):
                delete_record(self._doc, self._key, id)

    def __repr__(self) -> str:
        return f"Table({self._key!r}, {self._model.name})"

    def _index(self) -> Index:
        return index_of(self._doc, self._key, self._model, self._indexed)

    def _existing(self, id: str) -> Stored:
        stored = Stored(self._doc, self._key, id)
        if stored.value is ABSENT:
            raise KeyError(id)
        return stored

    def _record(self, stored: Stored) -> Record:
        try:
            record: Record = self._model.record(stored.value)
        except InvalidValue as wrong:
            wrong.path = (*stored.path, *wrong.path)
            raise
        return record

    def _checked(self, id: str, record: Record, sources: Sources | None = None) -> Value:
        check_key(id)
        try:
            return self._model.checked(record, {} if sources is None else sources)
        except InvalidValue as wrong:
            wrong.below(id)
            raise

    def _save(self, id: str, plain: Value) -> None:
        stored = Stored(self._doc, self._key, id)
        writer = RecordWriter(stored, self._model.shape)
        if type(stored.value) is not dict:
            writer.create(plain)
            return
        try:
            old = self._model.plain(self._model.record(stored.value), {})
        except InvalidValue:  # it is being repaired, and keeps the fields of other versions
            old = {key: value for key, value in stored.value.items() if key in self._model.shape.fields}
        writer.edit(old, plain)

    def _try_out(self, id: str, plain: Value) -> None:
        """Raise what the limits of a document would raise for this record."""
        try:
            if len(canonical(plain)) > SMALL_RECORD_BYTES:
                scratch = type(self._doc)(self._doc.actor, None, None, keep_history=False)
                RecordWriter(Stored(scratch, self._key, id), self._model.shape).create(plain)
        except InvalidValue as wrong:
            wrong.below(id)
            raise


class _Edit(AbstractContextManager[Record]):
    def __init__(self, table: Table[Record], id: str) -> None:
        self._table = table
        self._id = id

    def __enter__(self) -> Record:
        self._read = self._table._existing(self._id)
        self._record = self._table._record(self._read)
        self._sources: Sources = {}
        self._old = self._table._model.plain(self._record, self._sources)
        self._version = self._table._doc.version()
        return self._record

    def __exit__(
        self, kind: type[BaseException] | None, raised: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None:
            return
        table = self._table
        new = table._checked(self._id, self._record, self._sources)
        is_current = self._version is not None and self._version == table._doc.version()
        stored = self._read if is_current else table._existing(self._id)
        RecordWriter(stored, table._model.shape, self._read, self._sources).edit(self._old, new)
