"""Runs a checked statement (``statement``) on a connection to the mirror, where each table is a temporary view."""

import marshal
import sqlite3
from collections import Counter
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import chain, repeat
from typing import Any, NamedTuple, TypeAlias

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.engine.writer import DocumentWriter
from gossamer.crdt.mirror.index import Index
from gossamer.crdt.mirror.lookup import Lookup
from gossamer.crdt.mirror.mirror_database import Connection, Snapshot, placeholders, quoted
from gossamer.crdt.mirror.sql_functions import add_functions
from gossamer.crdt.mirror.sql_tables import Column, TableModel, columns_of
from gossamer.crdt.mirror.statement import (
    Checked,
    MirrorClosed,
    MirrorDamaged,
    open_table_functions,
    reason_of,
    restrict,
    view,
)
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.columns import stored_columns
from gossamer.crdt.tables.described_model import outlined
from gossamer.crdt.tables.listing import unpack_record
from gossamer.crdt.tables.model import Model, PlainModel
from gossamer.crdt.tables.query import Query
from gossamer.crdt.tables.searches import Fetch, NotCurrent, Search, Steps, run_steps
from gossamer.crdt.tables.table_reader import Overlay, TableReader
from gossamer.crdt.tables.unfit import query_error

ROWS_MAX = 1_000_000
RESULT_BYTES_MAX = 64 << 20
PROGRESS_STEPS = 1_000_000  # SQLite VM instructions between two callbacks to Python; about 10 ms
BATCH_ROWS = 128  # of ``read_table``

# The limits of a statement that runs in its caller's thread. It takes a few milliseconds, and has a small result.
SHORT_STEPS = 20_000
SHORT_CALLBACKS = 10  # SQLite counts the steps of a statement across its runs, so the first callback may come at once
SHORT_VALUE_BYTES_MAX = 16 << 10

_NO_LIMIT = (1 << 31) - 1  # SQLite lowers it to its own
_DAMAGE = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}

Result: TypeAlias = tuple[tuple[str, ...], list[tuple[Cell, ...]]]  # the names of the columns, and the rows


class SqlTable(NamedTuple):
    """A table for a statement: the ``definition`` of its view, and the rows of that which replace stored ones."""

    definition: str
    columns: Sequence[Column]
    overlay: Overlay


def sql_table(key: str, model: PlainModel, lookup: Lookup, overlay: Overlay) -> SqlTable:
    """Raises ``NotCurrent`` if a column of ``model`` is not filled."""
    if not overlay and model in lookup.sql_tables:
        return lookup.sql_tables[model]  # type: ignore[no-any-return]
    columns = columns_of(model)
    names = [column.name for column in columns]
    select = lookup.select_cells(names)
    if not overlay:
        lookup.sql_tables[model] = SqlTable(view(key, names, select), columns, {})
        return sql_table(key, model, lookup, overlay)
    cells = "".join(f", c{number}" for number in range(len(columns)))
    replaced = _overlay_table(key)
    select += f" WHERE id NOT IN (SELECT id FROM {replaced}) UNION ALL SELECT id{cells} FROM {replaced} WHERE is_shown"
    return SqlTable(view(key, names, select), columns, overlay)


def count_unfit(key: str, given: TableModel, fields: Sequence[str], overlay: Overlay) -> Steps[int]:
    """Count the rows outside of ``overlay`` that have an unfit cell in ``fields``. A strict table raises instead."""
    unfit = (yield Search("records", Query({}, limit=0), checked=fields, without=[*overlay])).doubtful
    columns = stored_columns(outlined(given.model))
    for id, packed in unfit if given.is_strict else ():
        for name in fields:
            try:
                columns[name].value(unpack_record(packed))
            except InvalidValue as wrong:
                raise query_error(key, id, wrong) from None
    return len(unfit)


def count_unfit_cells(doc: DocumentWriter, index: Index, given: TableModel) -> int:
    """Count the cells that are NULL because their value is missing or invalid."""
    if isinstance(given.model, Model):
        reader = TableReader(index.key, given.model, is_strict=False)
        refused = index.read(doc, reader, reader.invalid)
        rows = index.answer(doc, reader.described.outlined, Fetch([*refused])) if refused else ()
        # A validator of the whole record names no field, so it makes all that it may read NULL.
        model = reader.described
        return sum(len(model.unfit_fields(unpack_record(packed)) or model.audited) for _, packed in rows)
    searches = [Search("records", Query({}, limit=0), checked=[name]) for name in stored_columns(given.model)]
    return sum(len(index.answer(doc, given.model, search).doubtful) for search in searches)


def snapshot_of(
    doc: DocumentWriter,
    indexes: Sequence[Index],
    models: Mapping[str, TableModel],
    fields: Mapping[str, Sequence[str]],
    overlays: Mapping[str, Overlay],
) -> tuple[Snapshot, dict[str, SqlTable], dict[str, int]]:
    """Return the present state for a statement that reads ``fields``, its tables, and their numbers of unfit rows."""
    if not indexes:
        return Snapshot(Connection(), None), {}, {}
    mirror = indexes[0].mirror

    def take() -> tuple[Snapshot, dict[str, SqlTable], dict[str, int]]:
        tables = {}
        unfit = {}
        for index in indexes:
            key = index.key
            tables[key], unfit[key] = _table_of(doc, index, models[key], fields[key], overlays.get(key, {}))
        return mirror.snapshot(doc), tables, unfit

    return mirror.guarded(take)


def _table_of(
    doc: DocumentWriter, index: Index, given: TableModel, fields: Sequence[str], overlay: Overlay
) -> tuple[SqlTable, int]:
    """A record class makes its own overlay."""
    model = outlined(given.model)
    index.use(model)
    index.complete(doc)
    answer = partial(index.answer, doc, model)
    if isinstance(given.model, Model):
        reader = TableReader(index.key, given.model, given.is_strict)
        overlay = run_steps(reader.overlay(index.audit(given.model), fields), answer)
    unfit = run_steps(count_unfit(index.key, given, fields, overlay), answer)
    return sql_table(index.key, given.model, index.lookup(model), overlay), unfit


def run(
    snapshot: Snapshot,
    tables: Mapping[str, SqlTable],
    checked: Checked,
    parameters: Sequence[Cell],
    must_end: Callable[[], bool],
) -> Result:
    """Raises ``InvalidValue``, ``MirrorDamaged`` and ``MirrorClosed``.

    ``must_end`` is asked after each ``PROGRESS_STEPS``. After an error, the snapshot must be closed.
    """
    connection = snapshot.connection
    try:
        _define(opened(snapshot), tables)
        restrict(connection, checked.value_bytes_max, lambda _: None)
        connection.set_progress_handler(must_end, PROGRESS_STEPS)
        with closing(connection.execute(checked.text, parameters)) as cursor:
            return _column_names(cursor, checked), _fetch(cursor)
    except (sqlite3.Error, UnicodeDecodeError) as wrong:
        code = getattr(wrong, "sqlite_errorcode", 0) & 0xFF
        if code in _DAMAGE:
            raise MirrorDamaged(str(wrong)) from None
        if code == sqlite3.SQLITE_TOOBIG:
            raise InvalidValue(f"a value of the statement exceeds {checked.value_bytes_max:,} bytes") from None
        raise InvalidValue(f"the statement failed: {reason_of(wrong)}") from None
    finally:
        connection.set_progress_handler(None, 0)
        _require_open(snapshot)


def _require_open(snapshot: Snapshot) -> None:
    """This replaces any result or error, since SQLite reads zeros from a file that was emptied."""
    if snapshot.writer is not None and not snapshot.writer.is_open:
        raise MirrorClosed


def run_short(
    connection: Connection, tables: Mapping[str, SqlTable], checked: Checked, parameters: Sequence[Cell]
) -> Result:
    """Run a statement of this program in the calling thread, which spares it the way to another one.

    Raises ``NotCurrent`` unless it succeeds within the limits above. ``run`` then has the result or the error.
    """
    try:
        _define(connection, tables)
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, SHORT_VALUE_BYTES_MAX)
        # This callback runs no Python code, in which SQLite would swallow a Ctrl-C.
        connection.set_progress_handler(chain(repeat(False, SHORT_CALLBACKS), repeat(True)).__next__, SHORT_STEPS)
        cursor = connection.execute(checked.text, parameters)
        try:
            return _column_names(cursor, checked), _fetch(cursor)
        finally:
            cursor.close()
    except sqlite3.Error, UnicodeDecodeError:
        raise NotCurrent from None
    finally:
        connection.set_progress_handler(None, 0)
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _NO_LIMIT)


def read_table(snapshot: Snapshot, key: str, table: SqlTable) -> Generator[list[tuple[Cell, ...]]]:
    """Yield all rows of a table in batches, without a statement's limits.

    Raises ``MirrorDamaged`` and ``MirrorClosed``.
    """
    try:
        _define(opened(snapshot), {key: table})
        cursor = snapshot.connection.execute(f"SELECT * FROM temp.{quoted(key)}")
        while rows := cursor.fetchmany(BATCH_ROWS):
            _require_open(snapshot)
            yield rows
        _require_open(snapshot)
    except sqlite3.Error as wrong:
        _require_open(snapshot)
        if getattr(wrong, "sqlite_errorcode", 0) & 0xFF in _DAMAGE:
            raise MirrorDamaged(str(wrong)) from None
        raise


def opened(snapshot: Snapshot) -> Connection:
    """Lift the restrictions of the last statement, and bring the snapshot up to date."""
    connection = snapshot.connection
    connection.set_authorizer(None)
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _NO_LIMIT)
    connection.execute("PRAGMA query_only = OFF")
    snapshot.catch_up()
    return connection


def _define(connection: Connection, tables: Mapping[str, SqlTable]) -> None:
    """Define the views of these tables. Those of other tables stay, since a checked statement names none of them."""
    if not connection.has_functions:
        add_functions(connection)
        open_table_functions(connection)
        connection.has_functions = True
    for key, table in tables.items():
        if connection.views.get(key) != table.definition:
            connection.views.pop(key, None)
            connection.execute(f"DROP VIEW IF EXISTS temp.{quoted(key)}")
            connection.execute(f"DROP TABLE IF EXISTS {_overlay_table(key)}")
            connection.execute(table.definition)
            connection.views[key] = table.definition
        if table.overlay:
            _fill_overlay(connection, key, table)


def _fill_overlay(connection: Connection, key: str, table: SqlTable) -> None:
    name = _overlay_table(key)
    cells = "".join(f", c{number} {column.type}" for number, column in enumerate(table.columns))
    connection.execute(f"CREATE TABLE IF NOT EXISTS {name} (id TEXT PRIMARY KEY, is_shown{cells})")
    connection.execute(f"DELETE FROM {name}")
    hidden = [None] * len(table.columns)
    rows: Any = ((id, row is not None, *(hidden if row is None else row)) for id, row in table.overlay.items())
    connection.executemany(f"INSERT INTO {name} VALUES ({placeholders(2 + len(hidden))})", rows)


def _overlay_table(key: str) -> str:
    return f"temp.{quoted(f'mirror:overlay:{key}')}"


def _column_names(cursor: sqlite3.Cursor, checked: Checked) -> tuple[str, ...]:
    names = tuple([column[0] for column in cursor.description])
    for replacement, written in checked.spellings:  # a column without AS is named by its text
        names = tuple([name.replace(replacement, written) for name in names])
    if len(set(names)) < len(names):
        ((name, count),) = Counter(names).most_common(1)
        raise InvalidValue(f"the result has {count} columns named {name!r:.80}: rename them with AS")
    return names


def _fetch(cursor: sqlite3.Cursor) -> list[tuple[Cell, ...]]:
    """Each row is measured, unless the limit of a value makes a whole batch small enough."""
    row_bytes_max = len(cursor.description) * cursor.connection.getlimit(sqlite3.SQLITE_LIMIT_LENGTH)
    together = max(1, RESULT_BYTES_MAX // row_bytes_max)
    rows: list[tuple[Cell, ...]] = []
    size = 0
    while batch := cursor.fetchmany(together):
        if not rows and len(batch) < together and len(batch) <= ROWS_MAX:
            return batch
        size += len(marshal.dumps(batch))  # the quickest way to measure it
        rows += batch
        if size > RESULT_BYTES_MAX or len(rows) > ROWS_MAX:
            limit = f"{RESULT_BYTES_MAX >> 20} MiB" if size > RESULT_BYTES_MAX else f"{ROWS_MAX:,} rows"
            raise InvalidValue(f"the result exceeds {limit}: select less, or read it in parts with LIMIT")
    return rows
