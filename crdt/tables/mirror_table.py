"""The SQLite table behind one query index. It has a row for each record that is valid for the model.

    id, length     the id, and its size in bytes. Together they sort like positions in blocks
    cN, dN, aN     the cell, the detail and the amount of the indexed field N (``cells``)
    cN             the cell of each other field, once SQL has read the table
    cN, dN, aN     the same three for a scanned field, which has no SQLite index (``scanned_fields``)

The numbers N run through these three groups. The last two have one for each field that is not indexed. So a further
index, or a further field of the model, renames columns.

It is a table with rowids, since older versions of SQLite build no automatic index for a join on any other.
"""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, groupby
from operator import attrgetter, itemgetter
from typing import Any, NamedTuple, TypeAlias
from weakref import WeakSet

import msgspec

from gossamer.crdt.core.blocks import position_of
from gossamer.crdt.tables.cells import (
    EXACT,
    IN_CELL,
    NO_KEY,
    NONE,
    UNHASHABLE,
    Cell,
    Key,
    cells_of,
    indexed_cells_of,
    scanned_cells_of,
)
from gossamer.crdt.tables.flat import READ_TOGETHER
from gossamer.crdt.tables.mirror_database import UNFIT, MirrorDatabase, quoted
from gossamer.crdt.tables.model import PlainModel
from gossamer.crdt.tables.sql_tables import Column, columns_of

ROWS_TOGETHER = 64  # rows that one statement inserts, or fetches in a walk downwards
PARAMETERS_MAX = 999  # SQLite's limit per statement before 3.32
FREQUENT_ROWS = 1024  # the count of a key with this many rows is kept once a query has asked for it
ANALYSED_ROWS = 400  # rows sampled per index for the query planner's statistics, as SQLite's manual suggests

Row: TypeAlias = tuple[Any, ...]
_FIRST_DETAIL = 3  # its place in a row
_id_of = itemgetter(0)
_kind_of: Callable[[Any], str] = itemgetter(0)  # of a detail


class Summary(msgspec.Struct, array_like=True):
    """The fields that have columns, and running counts of the rows, so that a query need not scan them."""

    indexed: tuple[str, ...]
    kinds: list[dict[str, int]]  # the number of values of each kind, for each indexed field
    has_all_columns: bool = False
    valid: int = 0
    invalid: int = 0
    analysed: int = 0  # ``valid`` when SQLite's statistics were made
    scanned: dict[str, dict[str, int]] = {}  # the scanned fields, each with the number of its values of each kind
    keyless: int = 0  # so many of the last indexed fields are new. Rows may lack their keys, and ``kinds`` is empty


class Span(NamedTuple):
    """The rows with ``low <= key < high`` in a column, or with the key ``only``. None means no limit."""

    column: int
    low: Key | None = None
    high: Key | None = None
    only: Key | None = None

    def condition(self) -> tuple[str, Sequence[Cell]]:
        """Return the SQL condition for this span, and its parameters."""
        cell = f"c{self.column}"
        detail = f"d{self.column}"
        if self.only is not None and self.only.is_opaque:
            return f"{detail} = ? AND {_is_opaque(self.column)}", [self.only.detail]
        if self.only is not None:
            return f"{cell} IS ? AND {detail} = ?", self.only
        limits = [(operator, key) for operator, key in ((">=", self.low), ("<", self.high)) if key is not None]
        terms = [f"({cell}, {detail}) {operator} (?, ?)" for operator, _ in limits]
        return " AND ".join(terms) or "1", [part for _, key in limits for part in key]


class MirrorTable:
    """The table ``name``, which ``summary`` describes. Its methods raise ``Failure``."""

    def __init__(self, database: MirrorDatabase, name: str, model: PlainModel, summary: Summary) -> None:
        self.database = database
        self.name = name
        self.summary = summary
        self.uncommitted = 0  # how many rows have changed since the last commit
        self._model = model
        self._cursors: WeakSet[sqlite3.Cursor] = WeakSet()
        self._table = quoted(name)
        # Each search names its SQLite index. The statistics for SQL may date from a time when the table was tiny.
        self._by_id = f"{self._table} INDEXED BY {self._index('id')}"
        by_name = {column.name: column for column in columns_of(model)}
        # An outline's ``absences`` can be indexed too, although SQL does not see them.
        self.indexed = [by_name.pop(field, Column(field, "INTEGER")) for field in summary.indexed]
        self._others = [*by_name.values()]
        self._untyped = [at for at, column in enumerate(self.indexed) if not column.type]  # others are seldom opaque

        # These four have an entry for each indexed and then each scanned field, in the order of their cells in a row.
        self.numbers: dict[str, int] = {}  # the N of its columns, by which the others are keyed
        self.keyed: dict[int, Column] = {}
        self.kind_counts: dict[int, dict[str, int]] = {}  # the same objects as in the summary
        self._frequent: dict[int, dict[tuple[Cell, str], int]] = {}  # counts, by key
        for at, column in enumerate(self.indexed):
            self._add_keyed(at, column, summary.kinds[at])
        for field, kinds in summary.scanned.items():
            self._add_keyed(*self._scanned_column(field), kinds)

    def _add_keyed(self, at: int, column: Column, kinds: dict[str, int]) -> None:
        self.numbers[column.name] = at
        self.keyed[at] = column
        self.kind_counts[at] = kinds
        self._frequent[at] = {}

    @classmethod
    def create(cls, database: MirrorDatabase, name: str, model: PlainModel, indexed: Sequence[str]) -> MirrorTable:
        """Return an empty table, which replaces any with that name."""
        table = cls(database, name, model, Summary(tuple(indexed), [{} for _ in indexed]))
        columns = "".join(f", c{at} {column.type}, d{at}, a{at}" for at, column in enumerate(table.indexed))
        database.drop(name)
        database.write(f"CREATE TABLE {table._table} (id TEXT NOT NULL, length{columns})")
        database.write(f"CREATE UNIQUE INDEX {table._index('id')} ON {table._table} (id)")
        database.write(f"CREATE INDEX {table._index('position')} ON {table._table} (length, id)")
        for at in range(len(indexed)):
            table._create_indexes(at)
        return table

    def _create_indexes(self, at: int) -> None:
        self.database.write(f"CREATE INDEX {self._index(f'by{at}')} ON {self._table} (c{at}, d{at}, id)")
        if at in self._untyped:
            opaque = self._index(f"opaque{at}")
            self.database.write(f"CREATE INDEX {opaque} ON {self._table} (d{at}, id) WHERE {_is_opaque(at)}")

    def _index(self, name: str) -> str:
        return quoted(f"{self.name}:{name}")

    # -- adding columns to present rows --------------------------------------------------------------------------------

    def with_indexed(self, fields: Sequence[str]) -> MirrorTable:
        """Return this table with further indexed fields. Queries must wait for ``fill`` and ``finish_keys``."""
        summary = msgspec.structs.replace(
            self.summary,
            indexed=(*self.summary.indexed, *fields),
            kinds=[*self.summary.kinds, *({} for _ in fields)],
            scanned={field: kinds for field, kinds in self.summary.scanned.items() if field not in fields},
            keyless=self.summary.keyless + len(fields),
        )
        table = MirrorTable(self.database, self.name, self._model, summary)
        table.uncommitted = self.uncommitted
        table.adapt_columns(len(self.indexed), [column.name for column in self._others])
        return table

    def adapt_columns(self, indexed: int, others: Sequence[str]) -> None:
        """Rename and add columns, if the table was made for that number of indexed fields, and these others."""
        before = _other_names(indexed, others)
        after = _other_names(len(self.indexed), [column.name for column in self._others])
        for at, column in enumerate(self.indexed[indexed:], indexed):
            after[column.name, "cell"] = f"c{at}"
            after |= {(column.name, part): f"unused_{part}{at}" for part in "cda"}  # dropping them would rewrite all
        present = self._present_columns()
        renamed = {name: after[role] for role, name in before.items() if name in present and name != after[role]}
        self.database.rename_columns(self.name, renamed)
        self._add_key_columns({at: self.indexed[at] for at in self._keyless})
        if self.summary.has_all_columns:
            self.add_other_columns()
        self.uncommitted += 1

    @property
    def _keyless(self) -> range:
        return range(len(self.indexed) - self.summary.keyless, len(self.indexed))

    def _present_columns(self) -> set[str]:
        return {name for _, name, *_ in self.database.execute(f"PRAGMA table_info({self._table})")}

    def _add_columns(self, affinities: Mapping[str, str]) -> None:
        """Add those of these columns that are missing. They are NULL in the present rows."""
        present = self._present_columns()
        for name, affinity in affinities.items():
            if name not in present:
                self.database.write(f"ALTER TABLE {self._table} ADD COLUMN {name} {affinity}")

    def _add_key_columns(self, columns: Mapping[int, Column]) -> None:
        for at, column in columns.items():
            self._add_columns(dict(zip(_key_names([at]), (column.type, "", ""), strict=True)))

    def fill(self, ids: Sequence[str], records: Sequence[Any], plains: Sequence[Any]) -> None:
        """Store the cells that the rows of ``ids`` may lack. No count and no SQLite index depends on them."""
        names = _key_names(self._keyless)
        cells: list[Sequence[Cell]] = []
        for at in self._keyless:
            cells += indexed_cells_of(self._values(self.indexed[at], records, plains), self.indexed[at].type)
        for at, column in enumerate(self._others if self.summary.has_all_columns else (), len(self.indexed)):
            names.append(f"c{at}")
            cells.append(cells_of(self._values(column, records, plains), column.type))
        if names:
            # All these rows exist. An UPDATE would take twice as long, since it needs a run for each.
            assignments = ", ".join(f"{name} = excluded.{name}" for name in names)
            rows = [*zip(ids, *cells, strict=True)]
            self._insert(["id", *names], rows, f" ON CONFLICT (id) DO UPDATE SET {assignments}")
            self.uncommitted += len(rows)

    def finish_keys(self) -> None:
        """Index and count the keys of the new indexed fields, which all rows have now."""
        for at in self._keyless:
            self._create_indexes(at)
            self.kind_counts[at].update(self._select(f"substr(d{at}, 1, 1), count(*)", [], "GROUP BY 1"))
        self.summary.keyless = 0
        self.summary.analysed = 0  # the statistics lack these indexes
        self.uncommitted += 1

    # -- scanned fields ------------------------------------------------------------------------------------------------

    def is_scanned(self, column: int) -> bool:
        return column >= len(self.indexed)

    def _scanned_column(self, field: str) -> tuple[int, Column]:
        numbered = enumerate(self._others, len(self.indexed) + len(self._others))
        return next((at, column) for at, column in numbered if column.name == field)

    def add_scanned(self, fields: Sequence[str], read: Callable[[list[str]], list[Any]]) -> None:
        """Store the keys of ``fields`` in all rows. ``read`` returns the records with some ids.

        The summary names the fields only at the end. So an error leaves unused columns, which the next call fills.
        """
        columns = dict(map(self._scanned_column, fields))
        self._add_key_columns(columns)
        self.uncommitted += self.summary.valid

        update = f"UPDATE OR FAIL {self._table} SET {_assignments(_key_names(columns))} WHERE rowid = ?"
        kinds = {at: Counter[str]() for at in columns}
        stored = self._select("id, rowid", [], "ORDER BY length, id")  # so that each block is read once
        while batch := stored.fetchmany(READ_TOGETHER):
            ids, rowids = zip(*batch, strict=True)
            records = read([*ids])
            parameters: list[Sequence[Cell]] = []
            for at, column in columns.items():
                cells, details, amounts = scanned_cells_of(self._values(column, records, ()), column.type)
                parameters += [cells, details, amounts]
                kinds[at].update(map(_kind_of, details))
            self.database.write(update, [*zip(*parameters, rowids, strict=True)])
        for at, column in columns.items():
            self.summary.scanned[column.name] = dict(kinds[at])
            self._add_keyed(at, column, self.summary.scanned[column.name])

    # -- for SQL -------------------------------------------------------------------------------------------------------

    def add_other_columns(self) -> None:
        """Add a column for each field that is not indexed. The present rows need ``fill``."""
        self._add_columns({f"c{at}": column.type for at, column in enumerate(self._others, len(self.indexed))})
        self.summary.has_all_columns = True
        self.uncommitted += 1

    def select_all(self) -> str:
        """Return a statement that selects the id, and then the fields in the order of the model."""
        places = {column.name: at for at, column in enumerate((*self.indexed, *self._others))}
        cells = [f"c{places[column.name]}" for column in columns_of(self._model)]
        return f"SELECT {', '.join(['id', *cells])} FROM main.{self._table}"

    def analyse(self) -> None:
        """Renew the statistics by which SQLite plans a join, if the number of rows has doubled or halved."""
        summary = self.summary
        if not summary.analysed // 2 <= summary.valid <= 2 * summary.analysed:
            self.database.write(f"PRAGMA analysis_limit = {ANALYSED_ROWS}")
            self.database.write(f"ANALYZE {self._table}")
            summary.analysed = summary.valid
            self.uncommitted += 1

    # -- writing -------------------------------------------------------------------------------------------------------

    def rows_of(self, ids: Sequence[str], records: Sequence[Any], plains: Sequence[Any]) -> list[Row]:
        """Return the rows of records that fit the model. ``plains`` are their stored values."""
        if not ids:
            return []
        columns: list[Sequence[Any]] = [ids, _lengths(ids)]
        for at, column in self.keyed.items():
            convert = scanned_cells_of if self.is_scanned(at) else indexed_cells_of
            columns += convert(self._values(column, records, plains), column.type)
        for column in self._others if self.summary.has_all_columns else ():
            columns.append(cells_of(self._values(column, records, plains), column.type))
        return [*zip(*columns, strict=True)]

    def _values(self, column: Column, records: Sequence[Any], plains: Sequence[Any]) -> list[Any]:
        if column.read is not None:
            return [*map(column.read, plains)]
        if "." in column.name:  # `attrgetter` would split it
            return [getattr(record, column.name) for record in records]
        return [*map(attrgetter(column.name), records)]

    def stored_rows(self, ids: Sequence[str]) -> list[Row]:
        any_between = f"SELECT 1 FROM {self._by_id} WHERE id BETWEEN ? AND ? LIMIT 1"
        if len(ids) > ROWS_TOGETHER and not self.database.execute(any_between, (min(ids), max(ids))).fetchall():
            return []  # as in a load in the order of the ids
        select = f"SELECT {', '.join(self._names())} FROM {self._by_id} WHERE id IN ({_params(ids)})"
        return self.database.execute(select, ids).fetchall()

    def has_row(self, id: str) -> bool:
        return bool(self.database.execute(f"SELECT 1 FROM {self._by_id} WHERE id = ?", (id,)).fetchall())

    def stored_unfit(self, ids: Sequence[str]) -> list[str]:
        if not self.summary.invalid:
            return []
        select = f"SELECT id FROM {UNFIT} WHERE name = ? AND id IN ({_params(ids)})"
        return [*map(_id_of, self.database.execute(select, (self.name, *ids)))]

    def replace(self, ids: Sequence[str], rows: list[Row], unfit: list[str]) -> int:
        """Replace the entries for ``ids`` by ``rows`` and the invalid ids ``unfit``. Returns the number of changes."""
        changes = self._replace_rows(self.stored_rows(ids), rows) + self._replace_unfit(self.stored_unfit(ids), unfit)
        self.uncommitted += changes
        return changes

    def _replace_rows(self, stored: list[Row], rows: list[Row]) -> int:
        before = dict(zip(map(_id_of, stored), stored, strict=True))
        inserted = [row for row in rows if row[0] not in before] if before else rows
        replaced = []
        updated = []
        for row in rows if before else ():
            old = before.pop(row[0], None)
            if old is not None and not _is_same(old, row):  # most edits change no indexed field
                replaced.append(old)
                updated.append(row)
        deleted = [*before.values()]

        write = self.database.write
        if deleted:
            write(f"DELETE FROM {self._by_id} WHERE id IN ({_params(deleted)})", [[*map(_id_of, deleted)]])
        if updated:  # in place, so that an edit does not reorder the result of a statement without ORDER BY
            self._update(replaced, updated)
        if inserted:
            self._insert(self._names(), inserted)
        self._count(deleted + replaced, -1)
        self._count(inserted + updated, 1)
        return len(deleted) + len(updated) + len(inserted)

    def _update(self, stored: list[Row], rows: list[Row]) -> None:
        """Assign the indexed columns only if one differs, since SQLite rewrites the index of each assigned column."""
        end = _FIRST_DETAIL - 1 + 3 * len(self.indexed)
        keeps_keys = all(_is_same(old[:end], row[:end]) for old, row in zip(stored, rows, strict=True))
        first = end if keeps_keys else 1
        update = f"UPDATE {self._by_id} SET {_assignments(self._names()[first:])} WHERE id = ?"
        self.database.write(update, [(*row[first:], row[0]) for row in rows])

    def _insert(self, names: list[str], rows: list[Row], rest: str = "") -> None:
        """Insert many rows with each statement, since each run of one releases the GIL and opens all SQLite indexes."""
        # With FAIL, SQLite needs no journal to undo a statement.
        insert = f"INSERT OR FAIL INTO {self._table} ({', '.join(names)}) VALUES "
        values = f"({_params(rows[0])})"
        size = max(1, min(ROWS_TOGETHER, PARAMETERS_MAX // len(rows[0])))
        whole = len(rows) - len(rows) % size
        groups = [[*chain.from_iterable(rows[at : at + size])] for at in range(0, whole, size)]
        self.database.write(insert + ", ".join([values] * size) + rest, groups)
        self.database.write(insert + values + rest, rows[whole:])

    def _names(self) -> list[str]:
        """The columns of a ``Row``. SQLite has them in the order in which they were added."""
        names = ["id", "length", *_key_names(self.keyed)]
        if self.summary.has_all_columns:
            names += [f"c{at}" for at, _ in enumerate(self._others, len(self.indexed))]
        return names

    def _count(self, rows: list[Row], step: int) -> None:
        """Update the summary. ``step`` is 1 for new rows, and -1 for former ones."""
        self.summary.valid += step * len(rows)
        for at, kinds in enumerate(self.kind_counts.values() if rows else ()):
            if at in self._keyless:
                continue
            for detail, count in Counter(map(itemgetter(_FIRST_DETAIL + 3 * at), rows)).items():
                if type(detail) is not str or not detail:
                    raise sqlite3.DatabaseError("a row in the table's SQLite copy is damaged")
                total = kinds.pop(detail[0], 0) + step * count
                if total:
                    kinds[detail[0]] = total
        for at, counts in enumerate(self._frequent.values()):
            keys = map(itemgetter(_FIRST_DETAIL - 1 + 3 * at, _FIRST_DETAIL + 3 * at), rows) if counts else ()
            for key, count in Counter(filter(counts.__contains__, keys)).items():
                counts[key] += step * count
                if counts[key] < FREQUENT_ROWS:
                    del counts[key]

    def _replace_unfit(self, stored: list[str], unfit: list[str]) -> int:
        if not stored and not unfit:
            return 0
        deleted = sorted({*stored} - {*unfit})
        inserted = sorted({*unfit} - {*stored})
        self.database.write(f"DELETE FROM {UNFIT} WHERE name = ? AND id = ?", [(self.name, id) for id in deleted])
        rows = [(self.name, id, length) for id, length in zip(inserted, _lengths(inserted), strict=True)]
        self.database.write(f"INSERT INTO {UNFIT} VALUES (?, ?, ?)", rows)
        self.summary.invalid += len(inserted) - len(deleted)
        return len(inserted) + len(deleted)

    # -- reading by keys. Each method walks the first span, and tests the others ---------------------------------------

    def count(self, spans: Sequence[Span], limit: int | None = None) -> int:
        """The number of rows that are in all ``spans``, up to ``limit``."""
        select, parameters = self._statement("count(*)" if limit is None else "1", spans)
        if limit is not None:
            select = f"SELECT count(*) FROM ({select} LIMIT ?)"
            parameters.append(limit)
        (count,) = self.database.execute(select, parameters).fetchone()
        return int(count)

    def count_key(self, column: int, key: Key) -> int:
        """The number of rows with a key that is not opaque. Only the first call walks a frequent one."""
        counts = self._frequent[column]
        count = counts.get(key) or self.count([Span(column, only=key)])
        if count >= FREQUENT_ROWS:
            counts[key] = count
        return count

    def kinds(self, spans: Sequence[Span], column: int) -> set[str]:
        """The kinds of the values in ``column``, in the rows that are in all ``spans``."""
        return {*map(_id_of, self._select(f"DISTINCT substr(d{column}, 1, 1)", spans))}

    def ids(
        self, spans: Sequence[Span], column: int | None = None, is_descending: bool = False, limit: int | None = None
    ) -> Iterator[str]:
        """The ids that are in all ``spans``, ordered by ``column`` and then by id."""
        direction = " DESC" * is_descending
        order = f"id{direction}" if column is None else f"c{column}{direction}, d{column}{direction}, id"
        limiting = "" if limit is None else f" LIMIT {limit:d}"
        return map(_id_of, self._select("id", spans, f"ORDER BY {order}{limiting}"))

    def amounts(self, spans: Sequence[Span], column: int) -> list[Any]:
        """The amounts of the rows in all ``spans``, by id, since a sum of floats depends on their order."""
        amount = f"CASE a{column} WHEN '{IN_CELL}' THEN c{column} ELSE a{column} END"
        return [amount for (amount,) in self._select(amount, spans, "ORDER BY id")]

    def integer_sum(self, spans: Sequence[Span], column: int) -> int | None:
        """The sum of an integer column in the rows that are in all ``spans``, or None unless SQLite gets it exactly."""
        if self.keyed[column].type != "INTEGER":
            return None
        # A cell that is not exactly its value makes the sum a float.
        exact = f"CASE WHEN d{column} IN ('{EXACT}', '{NONE}') THEN c{column} ELSE 0.5 END"
        if self.is_scanned(column) or any(self.is_scanned(span.column) for span in spans):
            # This sum replaces one over the records, whose type a default such as 0.0 would change.
            exact = f"CASE a{column} WHEN '{IN_CELL}' THEN c{column} ELSE 0.5 END"
        try:
            (total,) = self._select(f"sum({exact})", spans).fetchone()
        except sqlite3.OperationalError as failure:
            if failure.sqlite_errorcode != sqlite3.SQLITE_ERROR:  # that is the code of an overflow
                raise
            return None
        return total if type(total) is int else None

    def walk(self, span: Span | None, others: Sequence[Span], is_descending: bool) -> Iterator[Row]:
        """The rows of ``span`` by key, or all by id, without sorting. Each is an id, and whether it is in ``others``.

        Equal keys are ordered by id.
        """
        condition, parameters = _conjunction(others)
        wanted = f"id, {condition}"
        if span is None or span.only is not None:
            is_reversed = is_descending and span is None
            return self._select(wanted, [span] if span else [], "ORDER BY id" + " DESC" * is_reversed, parameters)
        if is_descending:
            return chain.from_iterable(self._walk_down(span, wanted, parameters))
        return self._select(wanted, [span], f"ORDER BY c{span.column}, d{span.column}, id", parameters)

    def _walk_down(self, span: Span, wanted: str, parameters: list[Cell]) -> Iterator[Iterable[Row]]:
        """Walk keys downwards and ids upwards. With one statement, SQLite would first sort all rows of a key."""
        at = span.column
        downwards = f"ORDER BY c{at} DESC, d{at} DESC, id DESC LIMIT {ROWS_TOGETHER}"
        while rows := self._select(f"{wanted}, c{at}, d{at}", [span], downwards, parameters).fetchall():
            *whole, (lowest, _) = [(Key(*key), list(group)) for key, group in groupby(rows, itemgetter(2, 3))]
            for _, group in whole:
                yield reversed(group)
            if lowest == NO_KEY:
                break
            yield self._select(wanted, [Span(at, only=lowest)], "ORDER BY id", parameters)
            span = span._replace(high=lowest)
        if span.low is None:  # no comparison matches NULL
            yield self._select(wanted, [Span(at, only=NO_KEY)], "ORDER BY id", parameters)

    def _select(self, wanted: str, spans: Sequence[Span], rest: str = "", first: Sequence[Cell] = ()) -> sqlite3.Cursor:
        select, parameters = self._statement(wanted, spans)
        cursor = self.database.execute(f"{select} {rest}", [*first, *parameters])
        self._cursors.add(cursor)
        return cursor

    def close_cursors(self) -> None:
        """End the reads of a query that has failed. Its traceback keeps them open, and so no table could be dropped."""
        for cursor in self._cursors:
            cursor.close()

    def _statement(self, wanted: str, spans: Sequence[Span]) -> tuple[str, list[Cell]]:
        condition, parameters = _conjunction(spans)
        return f"SELECT {wanted} FROM {self._source(spans)} WHERE {condition}", parameters

    def _source(self, spans: Sequence[Span]) -> str:
        """The table, with the SQLite index for the first span. Without one it is scanned."""
        if not spans:
            return self._table
        first = spans[0]
        if self.is_scanned(first.column):
            return f"{self._table} NOT INDEXED"
        if first.only is None or not first.only.is_opaque:
            return f"{self._table} INDEXED BY {self._index(f'by{first.column}')}"
        has_index = first.column in self._untyped
        return f"{self._table} INDEXED BY {self._index(f'opaque{first.column}')}" if has_index else self._table

    def invalid_ids(self) -> Iterator[str]:
        select = f"SELECT id FROM {UNFIT} WHERE name = ? ORDER BY id"
        return map(_id_of, self.database.execute(select, (self.name,)) if self.summary.invalid else ())

    # -- reading by positions ------------------------------------------------------------------------------------------

    def _sources(self) -> list[tuple[str, tuple[str, ...]]]:
        """The places that have its ids, each as the beginning of a statement, and the parameters of that."""
        valid = (f"SELECT id FROM {self._table} INDEXED BY {self._index('position')} WHERE 1", ())
        return [valid, (f"SELECT id FROM {UNFIT} WHERE name = ?", (self.name,))] if self.summary.invalid else [valid]

    def last_position(self) -> bytes:
        last = b""
        for select, parameters in self._sources():
            for (id,) in self.database.execute(f"{select} ORDER BY length DESC, id DESC LIMIT 1", parameters):
                last = max(last, position_of(id))
        return last

    def ids_between(self, start: bytes, end: bytes, limit: int, only_valid: bool = False) -> list[str]:
        """The first ids from the position ``start`` to before ``end``."""
        rest = "AND (length, id) >= (?, ?) AND (length, id) < (?, ?) ORDER BY length, id LIMIT ?"
        limits = (*_length_and_id(start), *_length_and_id(end), limit)
        ids: list[str] = []
        for select, parameters in self._sources()[: 1 if only_valid else None]:
            ids += map(_id_of, self.database.execute(f"{select} {rest}", (*parameters, *limits)))
        return sorted(ids, key=position_of)[:limit] if self.summary.invalid else ids

    # -- checking ------------------------------------------------------------------------------------------------------

    def is_sound(self, ids: Sequence[str]) -> bool:
        """Whether each of ``ids`` is either unfit, or has a row that is found through each SQLite index.

        Then their indexed keys are intact, and so ``replace`` can correct the rest without harming those counts.
        """

        def is_in(index: str, condition: str) -> str:
            source = f"{self._table} INDEXED BY {self._index(index)}"
            return f"EXISTS (SELECT 1 FROM {source} WHERE {condition} AND id = stored.id AND +rowid = stored.rowid)"

        tests = [is_in("id", "1"), is_in("position", "length = stored.length")]
        for at in range(len(self.indexed)):
            tests.append(is_in(f"by{at}", f"c{at} IS stored.c{at} AND d{at} = stored.d{at}"))
        for at in self._untyped:
            is_found = is_in(f"opaque{at}", f"d{at} = stored.d{at} AND {_is_opaque(at)}")
            tests.append(f"(NOT {_is_opaque(at)} OR {is_found})")
        tests.append(f"rowid IN (SELECT rowid FROM {self._by_id} WHERE id IN ({_params(ids)}))")
        select = f"SELECT id FROM {self._table} AS stored NOT INDEXED WHERE {' AND '.join(tests)}"
        found = [*map(_id_of, self.database.execute(select, ids)), *self.stored_unfit(ids)]
        return Counter(found) == Counter(ids)


def _key_names(columns: Iterable[int]) -> list[str]:
    return [f"{part}{at}" for at in columns for part in "cda"]


def _other_names(indexed: int, others: Sequence[str]) -> dict[tuple[str, str], str]:
    """The columns that fields without an index can have, by field and part: "cell" for SQL, or a letter for scans."""
    names = {(field, "cell"): f"c{at}" for at, field in enumerate(others, indexed)}
    for at, field in enumerate(others, indexed + len(others)):
        names |= {(field, part): f"{part}{at}" for part in "cda"}
    return names


def _assignments(names: Iterable[str]) -> str:
    return ", ".join(f"{name} = ?" for name in names)


def _is_opaque(column: int) -> str:
    return f"d{column} >= '{UNHASHABLE}'"


def _conjunction(spans: Sequence[Span]) -> tuple[str, list[Cell]]:
    conditions = [span.condition() for span in spans]
    parameters = [parameter for _, given in conditions for parameter in given]
    return " AND ".join(text for text, _ in conditions) or "1", parameters


def _is_same(stored: Row, row: Row) -> bool:
    """Whether two rows are equal. The amounts 1 and 1.0 are not, since their sums differ."""
    return stored == row and [type(cell) is float for cell in stored] == [type(cell) is float for cell in row]


def _lengths(ids: Sequence[str]) -> list[int]:
    return [*map(len, map(str.encode, ids))]


def _length_and_id(position: bytes) -> tuple[int, str]:
    """Return the limit of a range of positions as it sorts among the rows.

    That is the MessagePack of an id, which a zero byte may follow; or else it lies before or after all ids.
    """
    match position[:1]:
        case b"":
            return 0, ""
        case b"\xd9":
            return position[1], position[2:].decode()
        case b"\xda":
            return int.from_bytes(position[1:3]), position[3:].decode()
        case first if b"\xa0" <= first < b"\xc0":
            return position[0] - 0xA0, position[1:].decode()
        case first:
            return (0 if first < b"\xa0" else 1 << 32), ""


def _params(values: Sequence[Any]) -> str:
    return ", ".join("?" * len(values))
