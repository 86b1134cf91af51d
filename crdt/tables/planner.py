"""Answers one query from an up-to-date index.

Each condition on an indexed field becomes a span of keys, and only the narrowest span is walked. Other conditions are
checked by reading the records in it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from decimal import Decimal
from functools import lru_cache
from itertools import islice
from typing import TYPE_CHECKING, Any

from crdt.tables.index_keys import END, ORDERED, KeySpan, is_exact, key_of, kind_of
from crdt.tables.query import UNORDERED, Query, Range, require_one_kind

if TYPE_CHECKING:
    from crdt.tables.index_database import IndexDatabase

IN_RECORD = b""  # stored in place of an amount that SQLite cannot hold; a sum then reads the record


def amount_of(value: Any) -> Any:
    """What an index stores of a value, so that a sum need not read its record."""
    if value is None or type(value) is float or (type(value) is int and -(1 << 63) <= value < 1 << 63):
        return value
    return str(value) if type(value) is Decimal else IN_RECORD


class QueryPlan:
    """The way to answer one query. Raises ``InvalidValue`` for values that cannot be compared.

    ``read`` returns the record with an id. It is called only for what the index cannot answer.
    """

    def __init__(self, database: IndexDatabase, query: Query, read: Callable[[str], Any]) -> None:
        self._database = database
        self._query = query
        self._read = lru_cache(1)(read)
        self._columns = {field: column for column, field in enumerate(database.totals.fields)}
        spans = []
        unanswered = dict(query.conditions)
        for field, wanted in query.conditions.items():
            column = self._columns.get(field)
            if column is None:
                continue
            if type(wanted) is Range:
                require_one_kind(field, self._kinds(column), wanted)
                low = ORDERED if wanted.low is None else key_of(wanted.low)
                spans.append(KeySpan(column, low, END if wanted.high is None else key_of(wanted.high)))
                del unanswered[field]
            else:
                key = key_of(wanted)
                spans.append(KeySpan(column, key, key + b"\0"))
                if is_exact(wanted, key):
                    del unanswered[field]
        self._spans = sorted(spans, key=database.size_of) if len(spans) > 1 else spans  # the narrowest is walked
        self._rest = replace(query, conditions=unanswered)  # what must be checked on the records

    def _count_candidates(self) -> int:
        """At most this many records match."""
        return self._database.size_of(self._spans[0]) if self._spans else self._database.totals.valid

    def count(self) -> int:
        if self._rest.conditions:
            return sum(1 for _ in self._matching(self._database.ids(self._spans)))
        return self._count_candidates() if len(self._spans) <= 1 else self._database.count(self._spans)

    def values(self, field: str) -> list[Any]:
        """The values of ``field`` in the records that match, in the order of their ids."""
        column = self._columns.get(field)
        if column is None:
            return [self._value_of(id, field) for id in self._matching(self._database.ids(self._spans))]
        values = []
        for id, amount in self._database.amounts(self._spans, column):
            if self._rest.conditions and not self._rest.matches(id, self._value_of):
                continue
            if amount == IN_RECORD:
                values.append(self._value_of(id, field))
            else:
                values.append(Decimal(amount) if type(amount) is str else amount)
        return values

    def ids(self) -> list[str]:
        """The ids of the result, in its order."""
        query = self._query
        column = None if query.order is None else self._columns.get(query.order)
        if query.order is not None and (column is None or not self._has_order(column)):
            return query.arranged(self._matching(self._database.ids(self._spans)), self._value_of)
        first = self._first_in_order(column)
        if first is not None:
            return first
        ids = self._database.ids(self._spans, column, query.is_descending)
        return list(islice(self._matching(ids), query.offset, query.end))

    def _first_in_order(self, column: int | None) -> list[str] | None:
        """Walk along the column of the order until the result is complete.

        Returns None after as many rows as there are candidates, since it is quicker then to sort those.
        """
        query = self._query
        if query.end is None or (column is None and self._spans and self._spans[0].has_one_key):
            return None
        own = [span for span in self._spans if span.column == column]
        others = [span for span in self._spans if span.column != column]
        along = None if column is None else next(iter(own), KeySpan(column, b"", END))
        rows = self._database.walk(along, others, query.is_descending)
        walked = (id for id, is_candidate, *_ in islice(rows, self._count_candidates()) if is_candidate)
        ids = list(islice(self._matching(walked), query.end))
        is_complete = len(ids) == query.end or next(rows, None) is None
        return ids[query.offset :] if is_complete else None

    def _kinds(self, column: int) -> dict[str, str]:
        """Return the kinds of the lowest and the highest value in a column, each with the id of a record that has it.

        None is left out. Keys sort by kind first, so if these two are of one kind, all values are.
        """
        return {kind_of(key): id for key, id in self._database.ends(KeySpan(column, ORDERED, END))}

    def _has_order(self, column: int) -> bool:
        kinds = self._kinds(column)
        return len(kinds) <= 1 and UNORDERED not in kinds

    def _matching(self, ids: Iterable[str]) -> Iterator[str]:
        """Return the ids that also meet the conditions which the index cannot answer."""
        if not self._rest.conditions:
            return iter(ids)
        return (id for id in ids if self._rest.matches(id, self._value_of))

    def _value_of(self, id: str, field: str) -> Any:
        return getattr(self._read(id), field)
