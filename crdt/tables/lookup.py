"""The query planner for ``select``, ``count`` and ``sum``, which runs on the SQLite copy of a table (``mirror``).

Each condition on an indexed field becomes a span of keys, which SQLite tests. Other conditions are tested on the
records. SQLite's statistics say nothing about the size of a range, so it is told which span to walk.

A scanned field has keys, but no SQLite index. They are used only where reading the records would give the same answer
and could raise no error, so that a query does not depend on the queries before it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from decimal import Decimal
from itertools import islice
from typing import Any

from gossamer.crdt.tables.cells import (
    HASHED,
    IN_RECORD,
    LONG,
    MIXED_TIMES,
    NONE,
    UNHASHABLE,
    Key,
    equal_keys,
    is_exact,
    is_long,
    key_of,
    least_key,
)
from gossamer.crdt.tables.flat import READ_TOGETHER
from gossamer.crdt.tables.mirror_table import MirrorTable, Span
from gossamer.crdt.tables.query import Query, Range

GROWTH = 4  # each round of a search examines this many times the rows of the round before
FIRST_ROWS = 64  # rows that the first round counts in each span
SCAN_SPEEDUP = 16  # SQLite scans about this many rows in the time that a walk takes for one


class Lookup:
    """One query. Raises ``InvalidValue`` for values that cannot be compared.

    ``read`` returns the records with some ids. It is called only for what the mirror cannot answer.
    """

    def __init__(self, table: MirrorTable, query: Query, read: Callable[[list[str]], list[Any]]) -> None:
        self._table = table
        self._query = query
        self._read = read
        self._columns = table.numbers
        self._spans: list[Span] = []  # in indexed columns
        self._filters: list[Span] = []  # in scanned columns
        unanswered = dict(query.conditions)
        indexed = [field for field in query.conditions if field in table.summary.indexed]
        # Ranges come last, since the other conditions may exclude the records that a range cannot compare.
        for field in sorted(indexed, key=lambda field: type(query.conditions[field]) is Range):
            if self._add_span(self._columns[field], query.conditions[field]):
                del unanswered[field]
        self._rest = replace(query, conditions=unanswered)  # what must be tested on the records
        if unanswered and table.summary.scanned:
            self._add_filters()

    def _add_filters(self) -> None:
        """Let SQLite test the remaining conditions on scanned fields."""
        filters = []
        unanswered = dict(self._rest.conditions)
        for field, wanted in self._rest.conditions.items():
            span = self._filter(self._columns[field], wanted) if field in self._table.summary.scanned else None
            if span is not None:
                filters.append(span)
                if span.only is None or is_exact(wanted, span.only):
                    del unanswered[field]
        # A range may fail on a record. Whether it does, and on which, depends on the records that are read.
        if Range not in map(type, unanswered.values()):
            self._filters = filters
            self._rest = replace(self._rest, conditions=unanswered)

    def _filter(self, column: int, wanted: Any) -> Span | None:
        """The span for a condition on a scanned column, unless its keys may compare otherwise than its values."""
        affinity = self._table.keyed[column].type
        kinds = self._table.kind_counts[column].keys()
        if type(wanted) is not Range:
            key = key_of(wanted, affinity)
            is_comparable = not is_long(key.cell) and _is_ordered({*kinds, key.kind} - {LONG})
            return Span(column, only=key) if is_comparable else None
        low, high = (None if limit is None else key_of(limit, affinity) for limit in (wanted.low, wanted.high))
        limits = [key for key in (low, high) if key is not None]
        if not limits or not _is_ordered({*kinds, *(key.kind for key in limits)}):
            return None
        return Span(column, low or least_key(limits[0]), high)

    def _add_span(self, column: int, wanted: Any) -> bool:
        """Narrow the query down by a condition, if possible. Returns whether all rows that are left meet it."""
        affinity = self._table.indexed[column].type
        if type(wanted) is not Range:
            keys = equal_keys(wanted, affinity)
            present = [key for key in keys if key.kind in self._table.summary.kinds[column]]
            if len(present) > 1:
                return False  # no single span has all equal values
            key = present[0] if present else keys[0]
            self._spans.append(Span(column, only=key))
            return is_exact(wanted, key)
        low, high = (None if limit is None else key_of(limit, affinity) for limit in (wanted.low, wanted.high))
        limits = [key for key in (low, high) if key is not None]
        if not limits or not self._has_order(column, {key.kind for key in limits}):
            return False
        self._spans.append(Span(column, low or least_key(limits[0]), high))
        return True

    def _has_order(self, column: int, more_kinds: Iterable[str] = ()) -> bool:
        """Whether the values that the spans leave in ``column``, and any of ``more_kinds``, sort as their keys do."""
        if _is_ordered({*self._table.kind_counts[column], *more_kinds}):
            return True
        return bool(self._spans) and _is_ordered({*self._table.kinds(self._narrowest_first(), column), *more_kinds})

    def _can_sort(self, column: int) -> bool:
        if self._table.is_scanned(column) and self._rest.conditions:
            return False  # those must be tested on all records, in the order of their ids
        return self._table.kind_counts[column].keys() - {NONE} in MIXED_TIMES or self._has_order(column)

    def _narrowest_first(self) -> list[Span]:
        """Return the spans and then the filters. It takes time in proportion to the narrowest span."""
        limit = FIRST_ROWS
        while len(self._spans) > 1:
            sizes = {span: self._table.count([span], limit) for span in self._spans}
            if min(sizes.values()) < limit:
                return sorted(self._spans, key=sizes.__getitem__) + self._filters
            limit *= GROWTH
        return self._spans + self._filters

    # -- answers -------------------------------------------------------------------------------------------------------

    def count(self) -> int:
        if self._rest.conditions:
            return sum(map(len, self._matching(self._table.ids(self._narrowest_first()))))
        match self._spans + self._filters:
            case []:
                return self._table.summary.valid
            case [Span(column, only=Key() as key)]:
                return self._table.count_key(column, key)
        return self._table.count(self._narrowest_first())

    def values(self, field: str) -> list[Any]:
        """The values of ``field`` in the records that match, in the order of their ids, or others with their sum."""
        column = self._columns.get(field)
        if column is not None and not self._rest.conditions:
            spans = self._narrowest_first()
            if (total := self._table.integer_sum(spans, column)) is not None:
                return [total]
            amounts = self._table.amounts(spans, column)
            if IN_RECORD not in amounts:
                return [Decimal(amount) if type(amount) is str else amount for amount in amounts]
        return [*self._values_by_id(field).values()]

    def ids(self) -> list[str]:
        """The ids of the result, in its order."""
        query = self._query
        column = None if query.order is None else self._columns.get(query.order)
        if query.order is not None and (column is None or not self._can_sort(column)):
            values = self._values_by_id(query.order)
            return query.arranged(values, lambda id, _: values[id])
        first = None if query.end is None else self._first_in_order(column, query.end)
        if first is None:
            limit = None if self._rest.conditions else query.end
            ids = self._table.ids(self._narrowest_first(), column, query.is_descending, limit)
            first = self._matching_ids(ids, query.end)
        return first[query.offset : query.end]

    def _first_in_order(self, column: int | None, count: int) -> list[str] | None:
        """Walk in the order of the result until ``count`` records match.

        Returns None once it is quicker to sort a span that is shorter than the walk, or the result of a scan.
        """
        is_descending = self._query.is_descending
        along: Span | None
        if column is not None:
            along = next((span for span in self._spans if span.column == column), Span(column))
            if self._table.is_scanned(column) or (along.only is not None and along.only.is_opaque):
                return None
        else:  # the rows of one key are in the order of their ids
            along = next((span for span in self._spans if span.only is not None and not is_descending), None)
        others = [span for span in self._spans if span is not along]
        can_scan = bool(self._filters) and not self._spans and not self._rest.conditions
        has_given_up = False

        def candidates() -> Iterator[str]:
            nonlocal has_given_up
            limit = 0
            for walked, row in enumerate(self._table.walk(along, others + self._filters, is_descending)):
                if walked == limit:
                    limit = GROWTH * limit or FIRST_ROWS
                    has_given_up = any(self._table.count([span], limit) < limit for span in others)
                    has_given_up |= can_scan and SCAN_SPEEDUP * limit > self._table.summary.valid
                    if has_given_up:
                        return
                if row[1]:
                    yield row[0]

        ids = self._matching_ids(candidates(), count)
        return None if has_given_up else ids

    # -- reading records -----------------------------------------------------------------------------------------------

    def _values_by_id(self, field: str) -> dict[str, Any]:
        batches = self._matching(self._table.ids(self._narrowest_first()))
        return {id: getattr(record, field) for batch in batches for id, record in batch.items()}

    def _matching_ids(self, ids: Iterable[str], count: int | None) -> list[str]:
        """Return at least the first ``count`` ids that meet the conditions which the mirror cannot answer."""
        if not self._rest.conditions:
            return list(islice(ids, count))
        found: list[str] = []
        for batch in self._matching(ids, READ_TOGETHER if count is None else count):
            found += batch
            if count is not None and len(found) >= count:
                break
        return found

    def _matching(self, ids: Iterable[str], size: int = READ_TOGETHER) -> Iterator[dict[str, Any]]:
        """Yield the records that meet those conditions, by id, in batches that grow from ``size``."""
        unread = iter(ids)
        while batch := list(islice(unread, min(size, READ_TOGETHER))):
            yield self._rest.matching(dict(zip(batch, self._read(batch), strict=True)))
            size = min(GROWTH * size, READ_TOGETHER)


def _is_ordered(kinds: set[str]) -> bool:
    """Whether values of these kinds sort as their keys do."""
    return len(kinds - {NONE}) <= 1 and kinds.isdisjoint((HASHED, UNHASHABLE, LONG))
