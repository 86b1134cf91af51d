"""Answers the requests of a table's readers (``searches``) from its SQLite copy, on any connection to the mirror.

SQLite decides only what it decides as Python would. A record with a mark in a column that the query reads is doubtful,
and so is each candidate if a condition or the order needs Python. The reader decides those.
"""

import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Any

import msgspec

from gossamer.crdt.mirror.mirror_database import PARAMETERS_MAX, Connection, placeholders
from gossamer.crdt.mirror.mirror_table import Layout, TableNames, changes_since
from gossamer.crdt.tables.cells import UTC_SUFFIX, Cell
from gossamer.crdt.tables.columns import TEXT_COLUMN, UNDECIDED, UNFIT, StoredColumn, stored_columns
from gossamer.crdt.tables.listing import NO_ROWS, Listing, Row, unpack_record
from gossamer.crdt.tables.outlined_model import OutlinedModel
from gossamer.crdt.tables.query import Query, Range, total, zero_of
from gossamer.crdt.tables.searches import Changes, Fetch, Found, NotCurrent, Request, Search

_EXCLUDED = 'temp."mirror:excluded"'  # the ids that the present search leaves to its caller


class _Filter:
    """The conditions of a search in SQL. Unless it ``is_decisive``, they only narrow it down."""

    __slots__ = ("cells", "has_indexed_key", "has_indexed_range", "is_decisive", "terms")

    def __init__(self, is_decisive: bool) -> None:
        self.terms: list[str] = []
        self.cells: list[Cell] = []
        self.is_decisive = is_decisive
        self.has_indexed_key = False
        self.has_indexed_range = False

    def where(self) -> str:
        return " WHERE " + " AND ".join(self.terms) if self.terms else ""


class Lookup:
    """A table as ``model`` sees it, while it has that ``layout``. Methods raise ``NotCurrent`` and ``Failure``."""

    def __init__(self, layout: Layout, model: OutlinedModel) -> None:
        self.layout = layout
        self.sql_tables: dict[object, Any] = {}  # a cache of ``statement_run``
        self._names = TableNames(layout.name)
        self._get = f"SELECT record FROM {self._names.rows} WHERE id = ?"
        self._columns: dict[str, tuple[StoredColumn, int]] = {
            name: (column, layout.numbers[column.identity])
            for name, column in stored_columns(model).items()
            if column.identity in layout.numbers
        }

    def answer(self, connection: Connection, request: Request) -> Any:
        if type(request) is Search:
            found = self.search(connection, request)
            if found.doubtful is not NO_ROWS:
                found.doubtful = Listing(found.doubtful)
            if type(found.result) is sqlite3.Cursor:
                found.result = Listing(found.result)
            return found
        if type(request) is Fetch:
            return Listing(self._fetch(connection, request.ids))
        assert type(request) is Changes
        return changes_since(connection, self.layout, request.since)

    def get(self, connection: Connection, id: str) -> bytes | None:
        """Return the packed record ``id``."""
        try:
            rows = connection.execute(self._get, (id,)).fetchall()
        except UnicodeEncodeError:  # no id has a lone surrogate
            return None
        return rows[0][0] if rows else None

    def _fetch(self, connection: Connection, ids: Sequence[str]) -> Iterator[Row]:
        for at in range(0, len(ids), PARAMETERS_MAX):
            part = ids[at : at + PARAMETERS_MAX]
            select = f"SELECT id, record FROM {self._names.rows} WHERE id IN ({placeholders(len(part))})"
            yield from connection.execute(select, part).fetchall()

    def _column(self, name: str) -> tuple[StoredColumn, int]:
        try:
            return self._columns[name]
        except KeyError:
            raise NotCurrent from None

    # -- searches ------------------------------------------------------------------------------------------------------

    def search(self, connection: Connection, search: Search) -> Found:
        """Like ``answer``, but the rows are cursors. Read them before the next search on this connection."""
        query = search.query
        filter = self._filter(search)
        doubtful: Iterable[Row] = NO_ROWS
        excluded = 0
        for name in search.checked:
            self._column(name)
        if self.layout.marked or search.without:
            excluded = self._exclude(connection, search)
        if excluded:
            filter.terms.append(f"id NOT IN (SELECT id FROM {_EXCLUDED})")
            marked = f"SELECT id FROM {_EXCLUDED} WHERE is_doubtful"
            doubtful = connection.execute(f"SELECT id, record FROM {self._names.rows} WHERE id IN ({marked})")
        source = self._names.rows + filter.where()
        if not filter.is_decisive:
            candidates = connection.execute(f"SELECT id, record FROM {source}", filter.cells)
            return Found(NO_ROWS if search.result in ("records", "ids") else 0, chain(doubtful, candidates))
        if search.result == "count":
            return Found(connection.execute(f"SELECT count(*) FROM {source}", filter.cells).fetchall()[0][0], doubtful)
        if search.summed is not None:
            return Found(self._sum(connection, search.summed, source, filter.cells), doubtful)
        skipped = max(0, query.offset - excluded)
        limit = -1 if query.limit is None else min(query.offset + query.limit - skipped, 1 << 62)
        wanted = "id" if search.result == "ids" else "id, record"
        select = f"SELECT {wanted} FROM {source} ORDER BY {self._order(query, filter)} LIMIT ? OFFSET ?"
        return Found(connection.execute(select, (*filter.cells, limit, skipped)), doubtful, skipped)

    def _filter(self, search: Search) -> _Filter:
        query = search.query
        filter = _Filter(not search.is_partial)
        for name, wanted in query.conditions.items():
            column, number = self._column(name)
            if name in search.texts:
                column = TEXT_COLUMN
            if type(wanted) is Range:
                self._add_range(filter, column, number, wanted)
                continue
            cell = column.compared_cell(wanted)
            if cell is UNDECIDED or not column.is_scalar:
                filter.is_decisive = False
            if cell is not UNDECIDED:
                filter.terms.append(f"c{number} IS ?")
                filter.cells.append(cell)
                filter.has_indexed_key |= number in self.layout.indexed
        if query.order is not None and not (self._column(query.order)[0].is_ordered or query.order in search.texts):
            filter.is_decisive = False
        if search.after is not None:
            filter.terms.append("id > ?")
            filter.cells.append(search.after)
        return filter

    def _add_range(self, filter: _Filter, column: StoredColumn, number: int, wanted: Range) -> None:
        limits = {}
        for operator, limit in ((">=", wanted.low), ("<", wanted.high)):
            if limit is None:
                continue
            cell = column.compared_cell(limit, is_limit=True)
            if cell is UNDECIDED or (column.is_time and self._has_other_times(number, cell)):
                filter.is_decisive = False
                return
            limits[f"c{number} {operator} ?"] = cell
        filter.terms += limits or [f"c{number} IS NOT NULL"]
        filter.cells += limits.values()
        filter.has_indexed_range |= number in self.layout.indexed

    def _has_other_times(self, number: int, limit: Any) -> bool:
        """Whether the column has times that Python refuses to compare with this limit."""
        return number in (self.layout.naive if limit.endswith(UTC_SUFFIX) else self.layout.aware)

    def _exclude(self, connection: Connection, search: Search) -> int:
        """List the ids that SQLite must not decide, and return their number."""
        read = (*search.query.fields, *([] if search.summed is None else [search.summed]))
        compared = {self._column(name)[1] for name in read}
        checked = {self._column(name)[1] for name in search.checked}
        marks = [
            (number, reason)
            for number, reason in self.layout.marked
            if number in compared or (reason == UNFIT and number in checked)
        ]
        if not marks and not search.without:
            return 0
        connection.execute(f"CREATE TABLE IF NOT EXISTS {_EXCLUDED} (id TEXT PRIMARY KEY, is_doubtful) WITHOUT ROWID")
        connection.execute(f"DELETE FROM {_EXCLUDED}")
        insert = f"INSERT OR IGNORE INTO {_EXCLUDED}"
        own = connection.executemany(f"{insert} VALUES (?, 0)", zip(search.without)).rowcount
        marked = f"{insert} SELECT id, 1 FROM {self._names.marks} WHERE number = ? AND reason = ?"
        return own + connection.executemany(marked, marks).rowcount

    def _order(self, query: Query, filter: _Filter) -> str:
        """Equal values are ordered by id. A plus keeps SQLite from walking the index of the ids."""
        direction = " DESC" if query.is_descending else ""
        if query.order is not None:
            return f"c{self._column(query.order)[1]}{direction}, id"
        is_sorted = filter.has_indexed_range or (query.conditions and query.limit is None)
        return f"+id{direction}" if is_sorted and not filter.has_indexed_key else f"id{direction}"

    def _sum(self, connection: Connection, name: str, source: str, cells: Sequence[Cell]) -> Any:
        column, number = self._column(name)
        cls = column.field.type.cls
        if cls in (int, bool):
            try:
                return connection.execute(f"SELECT sum(c{number}) FROM {source}", cells).fetchall()[0][0] or 0
            except sqlite3.OperationalError as failure:
                if failure.sqlite_errorcode != sqlite3.SQLITE_ERROR:  # that is the code of an overflow
                    raise
        values: Iterable[Any]
        if cls in (int, float):  # the sum of floats depends on their order
            values = (cell for (cell,) in connection.execute(f"SELECT c{number} FROM {source} ORDER BY +id", cells))
        else:  # a cell lacks the digits of a decimal after its point, such as the zero of 5.10
            rows = connection.execute(f"SELECT record FROM {source}", cells)
            values = (column.value(unpack_record(packed)) for (packed,) in rows)
        return total(name, values, zero_of(name, cls))

    # -- for SQL -------------------------------------------------------------------------------------------------------

    def select_cells(self, names: Iterable[str]) -> str:
        """Return a statement that selects the id, and these fields."""
        cells = [f"c{self._column(name)[1]}" for name in names]
        return f"SELECT {', '.join(['id', *cells])} FROM {self._names.rows}"

    def may_have_unfit(self, names: Iterable[str]) -> bool:
        """Whether one of these fields has an unfit cell."""
        marked = self.layout.marked
        return bool(marked) and any((self._column(name)[1], UNFIT) in marked for name in names)


class Catalog:
    """The layouts of a mirror's tables at one moment, by key."""

    def __init__(self, raw: bytes) -> None:
        self.raw = raw
        self._layouts = msgspec.msgpack.decode(raw, type=dict[str, Layout])
        self.statistics = {key: layout.coarse for key, layout in self._layouts.items() if layout.coarse}
        self._lookups: dict[tuple[str, OutlinedModel], Lookup] = {}

    def lookup(self, key: str, model: OutlinedModel) -> Lookup:
        """Raises ``NotCurrent`` if the table is missing."""
        lookup = self._lookups.get((key, model))
        if lookup is None:
            if key not in self._layouts:
                raise NotCurrent
            lookup = self._lookups[key, model] = Lookup(self._layouts[key], model)
        return lookup
