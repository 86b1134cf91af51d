"""Which records of a table fit its model, and their ids by the values of some fields. It is local, and in memory."""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping
from typing import Any

from crdt.core.errors import InvalidValue
from crdt.engine.writer import Writer
from crdt.tables.model import Model
from crdt.tables.reading import ABSENT, Stored, ids_in

MODELS_MAX = 4  # with an index on one table. A notebook defines a new class in each run; the oldest index is dropped.


class Index:
    """A write only notes the id of its record. The next query reads the noted records again."""

    def __init__(self, key: str, model: Model) -> None:
        self._key = key
        self._model = model
        self._stale: set[str] | None = None  # None: all
        self._ids: dict[str, dict[Hashable, set[str]]] = {}  # by field and value
        self.valid: dict[str, tuple[Hashable, ...]] = {}  # the indexed values, by id
        self.invalid: dict[str, str] = {}  # the reason, by id

    def invalidate(self, id: str | None) -> None:
        if id is None or self._stale is None or len(self._stale) > len(self.valid):
            self._stale = None
        else:
            self._stale.add(id)

    def candidates(self, wanted: Mapping[str, Any]) -> Collection[str]:
        """The ids of the records that may have these values."""
        found = [ids.get(_hashable(wanted[field]), set()) for field, ids in self._ids.items() if field in wanted]
        return min(found, key=len).intersection(*found) if found else self.valid

    def refresh(self, doc: Writer, fields: Collection[str]) -> None:
        if self._stale is None or any(field not in self._ids for field in fields):
            self._ids = {field: {} for field in (*self._ids, *fields)}
            self.valid.clear()
            self.invalid.clear()
            self._stale = ids_in(doc, self._key)
        for id in sorted(self._stale):
            self._remove(id)
            if (plain := Stored(doc, self._key, id).value) is not ABSENT:
                self._add(id, plain)
        self._stale = set()

    def _add(self, id: str, plain: Any) -> None:
        try:
            record = self._model.record(plain)
        except InvalidValue as wrong:
            self.invalid[id] = str(wrong)
            return
        self.valid[id] = tuple(_hashable(getattr(record, field)) for field in self._ids)
        for ids, value in zip(self._ids.values(), self.valid[id], strict=True):
            ids.setdefault(value, set()).add(id)

    def _remove(self, id: str) -> None:
        self.invalid.pop(id, None)
        for ids, value in zip(self._ids.values(), self.valid.pop(id, ()), strict=False):
            ids[value].remove(id)
            if not ids[value]:
                del ids[value]


def index_of(doc: Writer, key: str, model: Model, fields: Collection[str]) -> Index:
    """The current index. The document keeps it, so that a table can be opened anew for each use."""
    if doc.on_access is not None:
        doc.on_access()
    indexes: dict[Any, Any] = doc.stale.indexes.setdefault(key, {})
    index: Index = indexes.pop(model, None) or Index(key, model)
    indexes[model] = index
    if len(indexes) > MODELS_MAX:
        del indexes[next(iter(indexes))]
    index.refresh(doc, fields)
    return index


def _hashable(value: Any) -> Any:
    """Values without a hash share one entry, and ``where`` compares them."""
    try:
        hash(value)
    except TypeError:
        return None
    return value
