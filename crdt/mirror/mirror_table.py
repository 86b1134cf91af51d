"""The SQLite tables that hold the copy of one table, and the code that writes them.

    rows    one for each record: its id, the size of that in bytes, a cell cN for each column N, and the packed record
    marks   the cells that are inexact or unfit (``columns``)
    log     the ids of the latest changes

Size and id sort like positions in blocks. The rows have rowids, since older versions of SQLite build no automatic index
for a join on any other table.
"""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec

from gossamer.crdt.core.blocks import position_of
from gossamer.crdt.core.value import Value
from gossamer.crdt.mirror.mirror_database import PARAMETERS_MAX, Connection, MirrorDatabase, placeholders, quoted
from gossamer.crdt.tables.cells import UTC_SUFFIX
from gossamer.crdt.tables.columns import INEXACT, UNFIT, StoredColumn
from gossamer.crdt.tables.listing import Row, pack_record, unpack_record
from gossamer.crdt.tables.searches import Position

ROWS_TOGETHER = 64  # rows that one statement inserts
ANALYSED_ROWS = 400  # rows sampled per index for the query planner's statistics, as SQLite's manual suggests
COARSE_ROWS = 100  # an index with more rows for each value is coarse. SQLite assumes 10
LOGGED_MAX = 20_000  # ids in the log. A reader that is over half of this behind may have to read all records

Mark = tuple[int, int, str]  # the number of a column, a reason, and an id

_LOAD_STATISTICS = "ANALYZE main.sqlite_master"
_COARSE_STATISTICS = (
    f"{1 << 20} {ANALYSED_ROWS} 1"  # the rows that SQLite assumes for a table, those for a value and an id
)
_FIRST_CELL = 3  # its place in a row
_id_of = itemgetter(0)
_encode = msgspec.msgpack.Encoder().encode
_decode_ids = msgspec.msgpack.Decoder(list[str]).decode


class TableNames:
    """The names of the SQLite tables in a statement. Each has its schema, since the user's views may shadow it."""

    def __init__(self, name: str) -> None:
        self.rows = f"main.{quoted(name)}"
        self.marks = f"main.{quoted(name + ':marks')}"
        self.log = f"main.{quoted(name + ':log')}"


class Layout(msgspec.Struct, frozen=True, array_like=True):
    """What a reader needs to know of a table. The sets have the numbers of columns."""

    name: str
    log: bytes  # differs whenever positions in the log lose their meaning
    numbers: dict[bytes, int]  # of the filled columns, by their identity
    indexed: frozenset[int]
    marked: frozenset[tuple[int, int]]  # each with a reason that some of its marks have
    naive: frozenset[int]  # those that have times without a zone
    aware: frozenset[int]
    coarse: tuple[int, ...]  # a connection that was opened at another value has other statistics


class Schema(msgspec.Struct, array_like=True):
    """The columns of a table. Those without an identity are unused, since dropping one would rewrite all rows."""

    affinities: list[str] = []  # by number
    numbers: dict[bytes, int] = {}  # by identity
    indexed: list[int] = []
    unfilled: list[int] = []  # their cells and marks are missing in the rows beyond ``Counts.filled_to``
    combined: list[list[int]] = []  # the columns of each index that has several
    coarse: list[int] = []  # the indexed columns with few distinct values


class Counts(msgspec.Struct, array_like=True):
    """Running counts, so that a query need not scan the rows."""

    rows: int = 0
    analysed: int = 0  # ``rows`` when SQLite's statistics were made
    logged: int = 0  # ids that were ever added to the log
    filled_to: int = 0  # a rowid
    times: dict[
        int, list[int]
    ] = {}  # how many cells lack a zone and how many have one, for each filled column of times


class NewRows(NamedTuple):
    rows: list[Row]
    marks: set[Mark]


class MirrorTable:
    """The table ``name``. Call ``adapt`` before any other method. They all raise ``Failure``."""

    def __init__(self, database: MirrorDatabase, name: str, log: bytes, schema: Schema, counts: Counts) -> None:
        self.database = database
        self.name = name
        self.schema = schema
        self.counts = counts
        self.uncommitted = 0  # how many rows have changed since the last commit
        self.may_miscount = False  # ``replace`` has corrected cells, and has subtracted the kinds of the damaged ones
        self.unindexed: list[int] = []  # the columns that wait for their SQLite index
        self._log = log
        self._names = TableNames(name)
        self._by_id = f"{self._names.rows} INDEXED BY {self._index('id')}"  # the statistics may be out of date
        self._columns: dict[int, StoredColumn] = {}
        self._marked: frozenset[tuple[int, int]] = frozenset()
        self._layout: Layout | None = None

    @classmethod
    def create(cls, database: MirrorDatabase, name: str, log: bytes, affinities: list[str]) -> MirrorTable:
        """Return an empty table with unused columns of these affinities. It replaces any with that name."""
        table = cls(database, name, log, Schema(affinities), Counts())
        names = table._names
        # The record is last, so that a scan of the cells does not read its overflow pages.
        cells = "".join(f"c{number} {affinity}, " for number, affinity in enumerate(affinities))
        database.drop(name)
        database.write(f"CREATE TABLE {names.rows} (id TEXT NOT NULL, length, {cells}record)")
        database.write(f"CREATE UNIQUE INDEX main.{table._index('id')} ON {quoted(name)} (id)")
        database.write(f"CREATE INDEX main.{table._index('position')} ON {quoted(name)} (length, id)")
        database.write(
            f"CREATE TABLE {names.marks} (number, reason, id TEXT, PRIMARY KEY (number, reason, id)) WITHOUT ROWID"
        )
        database.write(f"CREATE TABLE {names.log} (end INTEGER PRIMARY KEY, ids)")
        return table

    def _index(self, name: str) -> str:
        return quoted(f"{self.name}:{name}")

    @property
    def layout(self) -> Layout:
        """It is the same object until something in it changes."""
        if self._layout is None:
            times = self.counts.times
            self._layout = Layout(
                self.name,
                self._log,
                {identity: at for identity, at in self.schema.numbers.items() if at not in self.schema.unfilled},
                frozenset(self.schema.indexed),
                self._marked,
                frozenset(number for number, (naive, _) in times.items() if naive),
                frozenset(number for number, (_, aware) in times.items() if aware),
                tuple(self.schema.coarse),
            )
        return self._layout

    # -- columns -------------------------------------------------------------------------------------------------------

    def adapt(self, wanted: Mapping[bytes, StoredColumn], indexed: Collection[bytes]) -> None:
        """Keep just these columns, by identity. New ones need ``fill``, and new indexes need ``create_index``."""
        schema = self.schema
        for identity in [it for it in schema.numbers if it not in wanted]:
            self._retire(schema.numbers.pop(identity))
        for identity, column in wanted.items():
            if identity not in schema.numbers:
                schema.numbers[identity] = self._unused_column(column.affinity)
                schema.unfilled.append(schema.numbers[identity])
                self.counts.filled_to = 0
        self._columns = {number: wanted[identity] for identity, number in schema.numbers.items()}
        self.unindexed = sorted({schema.numbers[identity] for identity in indexed}.difference(schema.indexed))
        self._review_marks(self._columns)
        self._layout = None
        self.uncommitted += 1
        if not self.counts.rows:
            self._finish_fill()
            while self.unindexed:
                self.create_index()

    def _retire(self, number: int) -> None:
        self.database.write(f"DROP INDEX IF EXISTS main.{self._index(f'by{number}')}")
        self.database.write(f"DELETE FROM {self._names.marks} WHERE number = ?", [(number,)])
        self.schema.indexed = [it for it in self.schema.indexed if it != number]
        self.schema.coarse = [it for it in self.schema.coarse if it != number]
        self.schema.unfilled = [it for it in self.schema.unfilled if it != number]
        for numbers in [it for it in self.schema.combined if number in it]:
            self.database.write(f"DROP INDEX IF EXISTS main.{self._index(_index_name(numbers))}")
            self.schema.combined.remove(numbers)
        self.counts.times.pop(number, None)
        self._review_marks([number])

    def _unused_column(self, affinity: str) -> int:
        used = set(self.schema.numbers.values())
        for number, present in enumerate(self.schema.affinities):
            if present == affinity and number not in used:
                return number
        number = len(self.schema.affinities)
        self.database.write(f"ALTER TABLE {self._names.rows} ADD COLUMN c{number} {affinity}")
        self.schema.affinities.append(affinity)
        return number

    def fill(self, count: int) -> None:
        """Give about ``count`` rows the cells of the new columns, from their packed records."""
        select = f"SELECT rowid, id, record FROM {self._names.rows} WHERE rowid > ? ORDER BY rowid LIMIT ?"
        stored = self.database.execute(select, (self.counts.filled_to, count)).fetchall()
        if stored:
            rowids, ids, packed = zip(*stored, strict=True)
            numbers = self.schema.unfilled
            try:
                plains = [*map(unpack_record, packed)]
            except (msgspec.DecodeError, TypeError) as wrong:
                raise sqlite3.DatabaseError(f"a record in the table's SQLite copy is damaged: {wrong}") from None
            cells, marks = self._cells(numbers, ids, plains)
            update = f"UPDATE {self._names.rows} SET {_assignments(f'c{it}' for it in numbers)} WHERE rowid = ?"
            self.database.write(update, [*zip(*cells, rowids, strict=True)])
            self._write_marks(set(), marks)
            self.counts.filled_to = rowids[-1]
            self.uncommitted += len(stored)
        if len(stored) < count:
            self._finish_fill()

    def _finish_fill(self) -> None:
        self._count_times(self.schema.unfilled)
        self.schema.unfilled = []
        self.uncommitted += 1

    def _count_times(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            if self._columns[number].is_time:
                cell = f"c{number}"
                select = f"SELECT count({cell}), count(nullif({cell} GLOB '*{UTC_SUFFIX}', 0)) FROM {self._names.rows}"
                ((present, aware),) = self.database.execute(select).fetchall()
                self.counts.times[number] = [present - aware, aware]
        self._layout = None

    def create_index(self) -> None:
        """Create one of the indexes in ``unindexed``. With the id, it has the order of a query."""
        number = self.unindexed[-1]
        self.database.write(f"CREATE INDEX main.{self._index(f'by{number}')} ON {quoted(self.name)} (c{number}, id)")
        self.schema.indexed.append(self.unindexed.pop())
        self.counts.analysed = 0  # the statistics lack this index
        self._layout = None
        self.uncommitted += 1

    def index_on(self, numbers: list[int]) -> str:
        """Return the name of the index on these columns. One on several is created at its first use."""
        name = self._index(_index_name(numbers))
        if len(numbers) > 1 and numbers not in self.schema.combined:
            cells = ", ".join(f"c{number}" for number in numbers)
            self.database.write(f"CREATE INDEX IF NOT EXISTS main.{name} ON {quoted(self.name)} ({cells}, id)")
            self.schema.combined.append(numbers)
            self.counts.analysed = 0
            self._layout = None
            self.uncommitted += 1
        return name

    def analyse(self) -> None:
        """Tell SQLite's planner which indexes have few distinct values, if the number of rows has doubled or halved.

        It then prefers another index of a query. With full statistics it would also join through an index where a scan
        is quicker, since it does not know that scattered rows miss the cache.
        """
        counts = self.counts
        if counts.analysed // 2 <= counts.rows <= 2 * counts.analysed:
            return
        counts.analysed = counts.rows
        self.uncommitted += 1
        coarse = [number for number in self.schema.indexed if self._is_coarse(number)]
        if coarse == self.schema.coarse:
            return
        write = self.database.write
        write(_LOAD_STATISTICS)  # the first time, this creates their table
        write("DELETE FROM main.sqlite_stat1 WHERE tbl = ?", [(self.name,)])
        rows = [(self.name, f"{self.name}:{_index_name([number])}", _COARSE_STATISTICS) for number in coarse]
        write("INSERT INTO main.sqlite_stat1 VALUES (?, ?, ?)", rows)
        write(_LOAD_STATISTICS)
        self.schema.coarse = coarse
        self._layout = None

    def _is_coarse(self, number: int) -> bool:
        sample = f"SELECT c{number} AS cell FROM {self._names.rows} WHERE c{number} IS NOT NULL ORDER BY 1 LIMIT ?"
        select = f"SELECT count(*), count(DISTINCT cell) FROM ({sample})"
        ((rows, values),) = self.database.execute(select, (ANALYSED_ROWS,)).fetchall()
        return bool(rows > COARSE_ROWS * values)

    # -- rows ----------------------------------------------------------------------------------------------------------

    def rows_of(self, ids: Sequence[str], plains: Sequence[Value]) -> NewRows:
        """Return the rows and the marks of these stored records."""
        cells, marks = self._cells(self._columns, ids, plains)
        lengths = map(len, map(str.encode, ids))
        return NewRows([*zip(ids, lengths, map(pack_record, plains), *cells, strict=True)], marks)

    def _cells(
        self, numbers: Iterable[int], ids: Sequence[str], plains: Sequence[Value]
    ) -> tuple[list[Any], set[Mark]]:
        columns = []
        marks: set[Mark] = set()
        for number in numbers:
            cells, reasons = self._columns[number].cells(plains)
            columns.append(cells)
            if reasons:
                marks.update((number, reason, ids[at]) for at, reason in reasons.items())
        return columns, marks

    def replace(self, ids: Sequence[str], new: NewRows) -> bool:
        """Replace the rows and the marks of ``ids``. Returns whether any has changed."""
        before = {row[0]: row for row in self._stored_rows(ids)}
        has_rows = bool(before)
        inserted = []
        updated: dict[tuple[int, ...], list[Row]] = {}  # by the places that differ
        removed = []
        for row in new.rows:
            old = before.pop(row[0], None)
            if old is None:
                inserted.append(row)
            elif places := _differences(old, row):
                updated.setdefault(places, []).append(row)
                removed.append(old)
        if before:
            self.database.write(f"DELETE FROM {self._by_id} WHERE id IN ({placeholders(len(before))})", [[*before]])
        # In place, so that an edit does not reorder the result of a statement without ORDER BY. SQLite rewrites the
        # index of each column that is assigned.
        names = self._row_names()
        for places, rows in updated.items():
            update = f"UPDATE {self._by_id} SET {_assignments(names[at] for at in places)} WHERE id = ?"
            self.database.write(update, [*map(itemgetter(*places, 0), rows)])
        self._insert(inserted)
        added = [*inserted, *chain.from_iterable(updated.values())]
        self._count(added, [*removed, *before.values()])
        has_other_marks = self._write_marks(self._stored_marks(ids) if has_rows else set(), new.marks)
        changed = [*map(_id_of, added), *before]
        if changed:
            self._add_to_log(changed)
        self.uncommitted += len(changed) + has_other_marks
        return bool(changed) or has_other_marks

    def _row_names(self) -> list[str]:
        return ["id", "length", "record", *(f"c{number}" for number in self._columns)]

    def _stored_rows(self, ids: Sequence[str]) -> list[Row]:
        any_between = f"SELECT 1 FROM {self._by_id} WHERE id BETWEEN ? AND ? LIMIT 1"
        if len(ids) > ROWS_TOGETHER and not self.database.execute(any_between, (min(ids), max(ids))).fetchall():
            return []  # as in a load in the order of the ids
        select = f"SELECT {', '.join(self._row_names())} FROM {self._by_id} WHERE id IN ({placeholders(len(ids))})"
        return self.database.execute(select, ids).fetchall()

    def _insert(self, rows: list[Row]) -> None:
        """Insert many rows with each statement, since each run of one releases the GIL and opens all SQLite indexes."""
        if not rows:
            return
        # With FAIL, SQLite needs no journal to undo a statement.
        insert = f"INSERT OR FAIL INTO {self._names.rows} ({', '.join(self._row_names())}) VALUES "
        values = f"({placeholders(len(rows[0]))})"
        size = max(1, min(ROWS_TOGETHER, PARAMETERS_MAX // len(rows[0])))
        whole = len(rows) - len(rows) % size
        if whole:
            groups = [[*chain.from_iterable(rows[at : at + size])] for at in range(0, whole, size)]
            self.database.write(insert + ", ".join([values] * size), groups)
        self.database.write(insert + values, rows[whole:])

    def _count(self, added: list[Row], removed: list[Row]) -> None:
        self.counts.rows += len(added) - len(removed)
        for at, number in enumerate(self._columns, _FIRST_CELL):
            counts = self.counts.times.get(number)
            if counts is None:
                continue
            kinds = [*map(bool, counts)]
            for rows, step in ((added, 1), (removed, -1)):
                for row in rows:
                    if row[at] is not None:
                        counts[str(row[at]).endswith(UTC_SUFFIX)] += step
            if kinds != [*map(bool, counts)]:
                self._layout = None

    # -- marks ---------------------------------------------------------------------------------------------------------

    def _stored_marks(self, ids: Sequence[str]) -> set[Mark]:
        select = (
            f"SELECT * FROM {self._names.marks} WHERE number = ? AND reason = ? AND id IN ({placeholders(len(ids))})"
        )
        return {mark for kind in self._marked for mark in self.database.execute(select, (*kind, *ids))}

    def _write_marks(self, stored: set[Mark], marks: set[Mark]) -> bool:
        """Replace the ``stored`` marks. Returns whether they differ."""
        if stored == marks:
            return False
        delete = f"DELETE FROM {self._names.marks} WHERE number = ? AND reason = ? AND id = ?"
        self.database.write(delete, sorted(stored - marks))
        self.database.write(f"INSERT OR IGNORE INTO {self._names.marks} VALUES (?, ?, ?)", sorted(marks - stored))
        self._review_marks({number for number, _, _ in stored ^ marks})
        return True

    def _review_marks(self, numbers: Iterable[int]) -> None:
        select = f"SELECT 1 FROM {self._names.marks} WHERE number = ? AND reason = ? LIMIT 1"
        kinds = {(number, reason) for number in numbers for reason in (INEXACT, UNFIT)}
        marked = self._marked - kinds | {kind for kind in kinds if self.database.execute(select, kind).fetchall()}
        if marked != self._marked:
            self._marked = marked
            self._layout = None

    # -- the log -------------------------------------------------------------------------------------------------------

    def _add_to_log(self, ids: list[str]) -> None:
        half = LOGGED_MAX // 2
        start = self.counts.logged
        self.counts.logged += len(ids)
        self.database.write(f"INSERT INTO {self._names.log} VALUES (?, ?)", [(self.counts.logged, _encode(ids))])
        if start // half != self.counts.logged // half:
            self.database.write(f"DELETE FROM {self._names.log} WHERE end <= ?", [(self.counts.logged - half,)])

    # -- reading ids ---------------------------------------------------------------------------------------------------

    def ids(self, limit: int = -1) -> Iterable[Row]:
        return self.database.execute(f"SELECT id FROM {self._by_id} ORDER BY id LIMIT ?", (limit,))

    def has_row(self, id: str) -> bool:
        return bool(self.database.execute(f"SELECT 1 FROM {self._by_id} WHERE id = ?", (id,)).fetchall())

    # -- reading by positions ------------------------------------------------------------------------------------------

    def last_position(self) -> bytes:
        select = f"SELECT id FROM {self._by_position()} ORDER BY length DESC, id DESC LIMIT 1"
        return max((position_of(id) for (id,) in self.database.execute(select).fetchall()), default=b"")

    def ids_between(self, start: bytes, end: bytes, limit: int) -> list[str]:
        """The first ids from the position ``start`` to before ``end``."""
        between = "(length, id) >= (?, ?) AND (length, id) < (?, ?)"
        select = f"SELECT id FROM {self._by_position()} WHERE {between} ORDER BY length, id LIMIT ?"
        return [*map(_id_of, self.database.execute(select, (*_length_and_id(start), *_length_and_id(end), limit)))]

    def _by_position(self) -> str:
        return f"{self._names.rows} INDEXED BY {self._index('position')}"

    # -- checking ------------------------------------------------------------------------------------------------------

    def is_sound(self, ids: Sequence[str]) -> bool:
        """Whether each of ``ids`` has a row that each SQLite index finds. ``replace`` can correct the rest."""

        def is_in(index: str, condition: str) -> str:
            source = f"{self._names.rows} INDEXED BY {self._index(index)}"
            return f"EXISTS (SELECT 1 FROM {source} WHERE {condition} AND id = stored.id AND +rowid = stored.rowid)"

        tests = [is_in("id", "1"), is_in("position", "length = stored.length")]
        tests += [is_in(f"by{number}", f"c{number} IS stored.c{number}") for number in self.schema.indexed]
        for numbers in self.schema.combined:
            tests.append(is_in(_index_name(numbers), " AND ".join(f"c{it} IS stored.c{it}" for it in numbers)))
        tests.append(f"rowid IN (SELECT rowid FROM {self._by_id} WHERE id IN ({placeholders(len(ids))}))")
        select = f"SELECT id FROM {self._names.rows} AS stored NOT INDEXED WHERE {' AND '.join(tests)}"
        return Counter(map(_id_of, self.database.execute(select, ids))) == Counter(ids)

    def recount_times(self) -> None:
        self.may_miscount = False
        self._count_times([*self.counts.times])


def changes_since(connection: Connection, layout: Layout, since: Position) -> tuple[Position, list[str] | None]:
    """Answer ``Changes``."""
    log = TableNames(layout.name).log
    name, number = since
    if name == layout.log:
        entries = connection.execute(f"SELECT end, ids FROM {log} WHERE end > ? ORDER BY end", (number,)).fetchall()
        if not entries:
            return since, []
        try:
            ids = [id for _, packed in entries for id in _decode_ids(packed)]
        except (msgspec.DecodeError, TypeError) as wrong:
            raise sqlite3.DatabaseError(f"the log of a table's SQLite copy is damaged: {wrong}") from None
        if number + len(ids) == entries[-1][0]:
            return (name, number + len(ids)), [*dict.fromkeys(ids)]
    ((end,),) = connection.execute(f"SELECT ifnull(max(end), 0) FROM {log}").fetchall()
    return (layout.log, end), None


def _index_name(numbers: Iterable[int]) -> str:
    return "by" + "+".join(map(str, numbers))


def _assignments(names: Iterable[str]) -> str:
    return ", ".join(f"{name} = ?" for name in names)


def _differences(stored: Row, row: Row) -> tuple[int, ...]:
    """The places at which two rows differ. In a column without a type, 1 and 1.0 do."""
    pairs = enumerate(zip(stored, row, strict=True))
    return tuple([at for at, (old, new) in pairs if old != new or (type(old) is float) != (type(new) is float)])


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
