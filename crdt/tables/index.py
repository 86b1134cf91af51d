"""Which records of a table fit its model, and their ids by the values of some fields. It is local, and in memory."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Collection, Hashable, Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import islice
from typing import Any, TypeAlias

from crdt.core.errors import InvalidValue
from crdt.engine.writer import Writer
from crdt.tables.model import PlainModel
from crdt.tables.query import NO_VALUE, UNORDERED, Getter, Query, Range, require_one_kind, sort_key
from crdt.tables.reading import ABSENT, Stored, ids_in
from crdt.tables.unfit import UnfitLog

MODELS_MAX = 4  # with an index on one table. A notebook defines a new class in each run; the oldest index is dropped.

Entry: TypeAlias = tuple[str, Any, str]  # a sort key and an id


@dataclass(frozen=True, slots=True)
class _Span:
    """The ids of some neighbouring entries. It is valid until the next change."""

    entries: Sequence[Entry]
    start: int
    stop: int

    def __len__(self) -> int:
        return self.stop - self.start

    def __iter__(self) -> Iterator[str]:
        return (self.entries[at][2] for at in range(self.start, self.stop))

    def descending(self) -> Iterator[str]:
        """From the highest value to the lowest. Equal values keep the order of their ids."""
        stop = self.stop
        while stop > self.start:
            start = bisect_left(self.entries, self.entries[stop - 1][:2], self.start, stop)
            yield from _Span(self.entries, start, stop)
            stop = start


class _Column:
    """The ``values`` of one field by id. Each way to search them is built at its first use, and then kept current."""

    def __init__(self, field: str) -> None:
        self.values: dict[str, Any] = {}
        self._field = field
        self._ids: dict[Hashable, set[str]] | None = None  # by value
        self._entries: list[Entry] | None = None  # sorted

    def put(self, id: str, value: Any) -> None:
        if id in self.values:
            key = sort_key(value)
            if key[0] != UNORDERED and key == sort_key(self.values[id]):
                self.values[id] = value  # most edits change other fields, and need not move it
                return
            self.remove(id)
        self.values[id] = value
        if self._ids is not None:
            self._ids.setdefault(_hashable(value), set()).add(id)
        if self._entries is not None:
            insort(self._entries, (*sort_key(value), id))

    def remove(self, id: str) -> None:
        value = self.values.pop(id)
        if self._ids is not None:
            ids = self._ids[_hashable(value)]
            ids.remove(id)
            if not ids:
                del self._ids[_hashable(value)]
        if self._entries is not None:
            del self._entries[bisect_left(self._entries, (*sort_key(value), id))]

    def equal(self, wanted: Any) -> set[str]:
        """The ids of the records that have this value."""
        if self._ids is None:
            self._ids = {}
            for id, value in self.values.items():
                self._ids.setdefault(_hashable(value), set()).add(id)
        ids = self._ids.get(_hashable(wanted), set())
        return {id for id in ids if self.values[id] == wanted} if _hashable(wanted) is _UNHASHABLE else ids

    def span(self, wanted: Range | None) -> _Span:
        """The records with a value in this range, or all, in their order. Raises ``InvalidValue``."""
        if self._entries is None:
            self._entries = sorted((*sort_key(value), id) for id, value in self.values.items())
        entries = self._entries
        start = bisect_left(entries, (NO_VALUE, 1))  # behind those without a value
        stop = len(entries)
        ends = (entries[start], entries[-1]) if start < stop else ()
        require_one_kind(self._field, {kind: id for kind, _, id in ends}, wanted)
        if wanted is None:
            return _Span(entries, 0, stop)
        if wanted.low is not None:
            start = bisect_left(entries, sort_key(wanted.low), start)
        if wanted.high is not None:
            stop = bisect_left(entries, sort_key(wanted.high), start)
        return _Span(entries, start, stop)


class Index:
    """A write only notes the id of its record. The next query reads the noted records again."""

    def __init__(self, key: str, model: PlainModel) -> None:
        self._key = key
        self._model = model
        self._stale: set[str] | None = None  # None: all
        self._ids = _Column("id")  # of the records that fit
        self._columns: dict[str, _Column] = {}
        self.invalid: dict[str, InvalidValue] = {}  # by id
        self.unfit = UnfitLog(key)

    @property
    def valid(self) -> Collection[str]:
        """The ids of the records that fit the model."""
        return self._ids.values.keys()

    def invalidate(self, id: str | None) -> None:
        if id is None or self._stale is None or len(self._stale) > len(self._ids.values):
            self._stale = None
        else:
            self._stale.add(id)

    def refresh(self, doc: Writer, fields: Collection[str]) -> None:
        if self._stale is None or any(field not in self._columns for field in fields):
            self._ids = _Column("id")
            self._columns = {field: _Column(field) for field in (*self._columns, *fields)}
            self.invalid.clear()
            self._stale = set(ids_in(doc, self._key))
        for id in sorted(self._stale):
            record = self._read(doc, id)
            if record is not None:
                self._ids.put(id, id)
                for field, column in self._columns.items():
                    column.put(id, getattr(record, field))
            elif id in self._ids.values:
                for column in (self._ids, *self._columns.values()):
                    column.remove(id)
        self._stale = set()

    def _read(self, doc: Writer, id: str) -> Any:
        """The record, or None if it is absent or does not fit. Keeps ``invalid`` current."""
        self.invalid.pop(id, None)
        plain = Stored(doc, self._key, id).value
        try:
            return None if plain is ABSENT else self._model.record(plain)
        except InvalidValue as wrong:
            self.invalid[id] = wrong.detached()
            self.unfit.note(id, wrong)
            return None

    # -- queries -------------------------------------------------------------------------------------------------------

    def select(self, doc: Writer, query: Query) -> list[str]:
        """The ids of the result, in its order. Raises ``InvalidValue``."""
        value_of = self.getter(doc)
        candidates = self._candidates(query)
        ids = self._first_in_order(query, value_of, steps_max=len(candidates))
        if ids is None:
            ids = query.arranged((id for id in candidates if query.matches(id, value_of)), value_of)
        return ids

    def count(self, doc: Writer, query: Query) -> int:
        """The number of records that match. Raises ``InvalidValue``."""
        candidates = self._candidates(query)
        if len(query.conditions) <= 1 and query.conditions.keys() <= self._columns.keys():
            return len(candidates)
        value_of = self.getter(doc)
        return sum(query.matches(id, value_of) for id in candidates)

    def values(self, doc: Writer, query: Query, field: str) -> list[Any]:
        """The values of ``field`` in the records that match, in the order of their ids. Raises ``InvalidValue``."""
        value_of = self.getter(doc)
        return [value_of(id, field) for id in sorted(self._candidates(query)) if query.matches(id, value_of)]

    def getter(self, doc: Writer) -> Getter:
        """Reads a field from its column, and decodes the record only if there is none."""

        @lru_cache(1)
        def record(id: str) -> Any:
            return self._model.record(Stored(doc, self._key, id).value)

        def value_of(id: str, field: str) -> Any:
            column = self._columns.get(field)
            return getattr(record(id), field) if column is None else column.values[id]

        return value_of

    def _candidates(self, query: Query) -> Collection[str] | _Span:
        """The records that meet the narrowest condition with an index."""
        found: list[Collection[str] | _Span] = [self.valid]
        for field, wanted in query.conditions.items():
            if (column := self._columns.get(field)) is not None:
                found.append(column.span(wanted) if type(wanted) is Range else column.equal(wanted))
        return min(found, key=len)

    def _first_in_order(self, query: Query, value_of: Getter, steps_max: int) -> list[str] | None:
        """Walk along the column of the order until the result is complete.

        Returns None after ``steps_max`` records, since it is quicker then to sort those that match.
        """
        column = self._ids if query.order is None else self._columns.get(query.order)
        if column is None or query.end is None:
            return None
        wanted = None if query.order is None else query.conditions.get(query.order)
        span = column.span(wanted if type(wanted) is Range else None)
        walk = islice(span.descending() if query.is_descending else span, steps_max)
        ids = list(islice((id for id in walk if query.matches(id, value_of)), query.end))
        is_complete = len(ids) == query.end or len(span) <= steps_max
        return ids[query.offset :] if is_complete else None


def index_of(doc: Writer, key: str, model: PlainModel) -> Index:
    """The index, which may need a ``refresh``. The document keeps it, so that a table can be opened for each use."""
    indexes: dict[Any, Any] = doc.stale.indexes.setdefault(key, {})
    index: Index = indexes.pop(model, None) or Index(key, model)
    indexes[model] = index
    if len(indexes) > MODELS_MAX:
        del indexes[next(iter(indexes))]
    return index


_UNHASHABLE = object()


def _hashable(value: Any) -> Any:
    """Values without a hash share one entry."""
    try:
        hash(value)
    except TypeError:
        return _UNHASHABLE
    return value
