"""Validates and runs a caller's read-only SQL on a snapshot of the mirror, the SQLite copy of a document's tables.

SQLite's authorizer does not see every read: it misses the columns of ``USING``, for example. So a statement is first
compiled in an empty database that has only the views which the caller may read. It runs only if it compiles there too,
and so it cannot name any table of the mirror.
"""

from __future__ import annotations

import marshal
import re
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.tables.cells import Cell
from gossamer.crdt.tables.mirror_database import Connection, Snapshot, quoted
from gossamer.crdt.tables.sql_functions import add_functions
from gossamer.crdt.tables.sql_tables import ID_COLUMN

STATEMENT_BYTES_MAX = 100_000
ROWS_MAX = 1_000_000
RESULT_BYTES_MAX = 64 << 20
VALUE_BYTES_MAX = 16 << 20
ROW_BYTES_MAX = 256 << 20  # SQLite builds a whole row before it can be measured, so each column gets a share of this
PATTERN_BYTES_MAX = 1000  # limits LIKE and GLOB, which cannot be interrupted within one value
FIELDS_MAX = 600  # an indexed field takes three of SQLite's 2,000 columns
PROGRESS_STEPS = 1_000_000  # SQLite VM instructions between two callbacks to Python; about 10 ms
BATCH_ROWS = 128  # of ``read_table``
NAMES_LISTED = 100  # in an error

_READING = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}
_UNSAFE_FUNCTIONS = {"load_extension", "fts3_tokenizer"}
_TABLE_FUNCTIONS = ("json_each", "json_tree")
_NO_LIMIT = (1 << 31) - 1  # SQLite lowers it to its own
_SCHEMA_PAGE = 1  # the root of `sqlite_master`
_DAMAGE = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
_IMPLICIT_JOIN = re.compile(r"\b(using|natural)\b", re.IGNORECASE)  # SQLite does not report the columns that it reads
_READ_ONLY = "A statement must be one SELECT, and cannot write"

Fields = Mapping[str, tuple[str, ...]]  # the names of the fields, by the key of their table


class Checked(NamedTuple):
    """A statement that may run. It reads ``tables``, and a value in it has at most ``value_bytes_max``."""

    text: str
    tables: tuple[str, ...]
    value_bytes_max: int
    fields_read: Fields  # those on which its result may depend


class MirrorDamaged(Exception):
    """The file of the mirror is damaged."""


def check(text: str, parameters: int, fields: Fields) -> Checked:
    """Compile a statement with this many ``parameters``. Raises ``InvalidValue``."""
    obstacles = unreadable_tables(fields)
    named = [key for key in fields if key not in obstacles and _may_name(text, key)]
    read: set[tuple[str, str]] = set()
    with closing(Connection(cached_statements=0)) as empty:
        empty.text_factory = lambda raw: raw.decode(errors="replace")  # the compiled form shows literal bytes as text
        stubs = {f"stub:{number}": key for number, key in enumerate(named)}
        for stub, key in stubs.items():
            empty.execute(f"CREATE TABLE {quoted(stub)} (cell)")
            cells = ", ".join(["cell"] * (1 + len(fields[key])))
            empty.execute(view(key, fields[key], f"SELECT {cells} FROM main.{quoted(stub)}"))
        add_functions(empty)
        allowed = _open_table_functions(empty)
        _restrict(empty, VALUE_BYTES_MAX, read.add)
        _refuse_named_parameters(empty, text)
        try:
            program = empty.execute(f"EXPLAIN {text}", [None] * parameters).fetchall()
        except (sqlite3.Error, ValueError) as wrong:
            raise InvalidValue(f"{_reason(wrong)}. {_READ_ONLY}. {_known(fields, named, obstacles)}") from None
    width = 0
    for _, opcode, _, second, *rest in program:
        if (opcode == "OpenRead" and second == _SCHEMA_PAGE) or (opcode == "VOpen" and rest[1] not in allowed):
            raise InvalidValue(f"SQLite's own tables cannot be read. {_known(fields, named, obstacles)}")
        if opcode == "ResultRow":
            width = second
    if not width:
        raise InvalidValue(f"the statement selects nothing. {_READ_ONLY}")
    if any((key, "ROWID") in read and "ROWID" not in fields[key] for key in named):  # some builds would give NULL
        raise InvalidValue(f"no such column: rowid. {_known(fields, named, obstacles)}")
    tables = tuple(key for stub, key in stubs.items() if any(table == stub for table, _ in read))
    may_read_all = _IMPLICIT_JOIN.search(text) is not None
    fields_read = {key: tuple(name for name in fields[key] if may_read_all or (key, name) in read) for key in tables}
    return Checked(text, tables, min(VALUE_BYTES_MAX, ROW_BYTES_MAX // width), fields_read)


def _refuse_named_parameters(empty: Connection, text: str) -> None:
    """Older versions of Python would bind a dict to ``:name`` as one value, which then matches nothing."""
    asked: defaultdict[str, None] = defaultdict(lambda: None)
    with suppress(sqlite3.Error, ValueError):  # a `?` has no name, and the caller reports all other errors
        empty.execute(f"EXPLAIN {text}", asked).close()
    for name in asked:
        if not name.isdigit():
            raise InvalidValue(
                f"named parameter {name!r:.80} is not supported: write `?` for each value, or `?1` to repeat one"
            )


def view(key: str, fields: Sequence[str], select: str) -> str:
    """Return the statement that gives a table its name and those of its columns."""
    return f"CREATE TEMP VIEW {quoted(key)} ({', '.join(map(quoted, (ID_COLUMN, *fields)))}) AS {select}"


def run(
    snapshot: Snapshot,
    views: dict[str, str],
    checked: Checked,
    parameters: Sequence[Cell],
    must_end: Callable[[], bool],
) -> tuple[tuple[str, ...], list[tuple[Cell, ...]]]:
    """Return the names of the columns, and the rows. Raises ``InvalidValue`` and ``MirrorDamaged``.

    ``must_end`` is asked after each ``PROGRESS_STEPS``. After an error, the snapshot must be closed.
    """
    connection = snapshot.connection
    try:
        _prepare(snapshot, views)
        _restrict(connection, checked.value_bytes_max, lambda _: None)
        connection.set_progress_handler(must_end, PROGRESS_STEPS)
        with closing(connection.execute(checked.text, parameters)) as cursor:
            return _column_names(cursor), _fetch(cursor)
    except (sqlite3.Error, UnicodeDecodeError) as wrong:
        code = getattr(wrong, "sqlite_errorcode", 0) & 0xFF
        if code in _DAMAGE:
            raise MirrorDamaged(str(wrong)) from None
        if code == sqlite3.SQLITE_TOOBIG:
            raise InvalidValue(f"a value of the statement exceeds {checked.value_bytes_max:,} bytes") from None
        raise InvalidValue(f"the statement failed: {_reason(wrong)}") from None
    finally:
        connection.set_progress_handler(None, 0)


def read_table(snapshot: Snapshot, views: dict[str, str], key: str) -> Iterator[list[tuple[Cell, ...]]]:
    """Yield all rows of a table in batches, without a statement's limits. Raises ``MirrorDamaged``."""
    try:
        _prepare(snapshot, views)
        cursor = snapshot.connection.execute(f"SELECT * FROM temp.{quoted(key)}")
        while rows := cursor.fetchmany(BATCH_ROWS):
            yield rows
    except sqlite3.Error as wrong:
        if getattr(wrong, "sqlite_errorcode", 0) & 0xFF in _DAMAGE:
            raise MirrorDamaged(str(wrong)) from None
        raise


def _prepare(snapshot: Snapshot, views: dict[str, str]) -> None:
    """Lift the restrictions of the last statement, bring the snapshot up to date, and define its views."""
    connection = snapshot.connection
    connection.set_authorizer(None)
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _NO_LIMIT)
    connection.execute("PRAGMA query_only = OFF")
    snapshot.catch_up()
    if not snapshot.views:
        add_functions(connection)
        _open_table_functions(connection)
    if snapshot.views != views:
        for key in snapshot.views:
            connection.execute(f"DROP VIEW temp.{quoted(key)}")
        for definition in views.values():
            connection.execute(definition)
        snapshot.views = views


def _open_table_functions(connection: Connection) -> set[str]:
    """Use each table-valued function once, since that counts as a write. Returns their names in compiled SQL."""
    names = set()
    for function in _TABLE_FUNCTIONS:
        with suppress(sqlite3.OperationalError):  # this SQLite was built without JSON
            program = connection.execute(f"EXPLAIN SELECT * FROM main.{function}('[]')").fetchall()
            names |= {step[5] for step in program if step[1] == "VOpen"}
    return names


def _restrict(connection: Connection, value_bytes_max: int, on_read: Callable[[tuple[str, str]], None]) -> None:
    def authorize(action: int, table: Any, name: Any, *_: object) -> int:
        if action == sqlite3.SQLITE_READ:
            on_read((table, name))
        is_unsafe = action == sqlite3.SQLITE_FUNCTION and name in _UNSAFE_FUNCTIONS
        return sqlite3.SQLITE_OK if action in _READING and not is_unsafe else sqlite3.SQLITE_DENY

    connection.execute("PRAGMA query_only = ON")
    connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
    connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, value_bytes_max)
    connection.setlimit(sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH, PATTERN_BYTES_MAX)
    connection.set_authorizer(authorize)


def _column_names(cursor: sqlite3.Cursor) -> tuple[str, ...]:
    names = tuple(column[0] for column in cursor.description)
    for name, count in Counter(names).items():
        if count > 1:
            raise InvalidValue(f"the result has {count} columns named {name!r:.80}: rename them with AS")
    return names


def _fetch(cursor: sqlite3.Cursor) -> list[tuple[Cell, ...]]:
    rows: list[tuple[Cell, ...]] = []
    size = 0
    for row in cursor:
        size += len(marshal.dumps(row))  # the quickest way to measure it
        if size > RESULT_BYTES_MAX or len(rows) == ROWS_MAX:
            limit = f"{RESULT_BYTES_MAX >> 20} MiB" if size > RESULT_BYTES_MAX else f"{ROWS_MAX:,} rows"
            raise InvalidValue(f"the result exceeds {limit}: select less, or read it in parts with LIMIT")
        rows.append(row)
    return rows


# -- names -------------------------------------------------------------------------------------------------------------


def _folded(name: str) -> bytes:
    """Return a name as SQLite compares it: without the case of ASCII letters."""
    return name.encode(errors="replace").lower()


def _may_name(text: str, key: str) -> bool:
    """Whether a statement may refer to a table. A quote in a name is written twice, so such a name always counts."""
    return _folded(key) in _folded(text) or any(quote in key for quote in "\"'`")


def unreadable_tables(fields: Fields) -> dict[str, str]:
    """Return the tables that SQL cannot read, each with the reason."""
    obstacles = {}
    spellings = Counter(map(_folded, fields))
    for key, names in fields.items():
        if spellings[_folded(key)] > 1:
            obstacles[key] = "its name differs from another only in case"
        elif _folded(key).startswith(b"sqlite_") or "\0" in key + "".join(names):
            obstacles[key] = "SQLite refuses its name"
        elif len({*map(_folded, (ID_COLUMN, *names))}) <= len(names):
            obstacles[key] = f"it has a field {ID_COLUMN}, or two whose names differ only in case"
        elif len(names) > FIELDS_MAX:
            obstacles[key] = f"it has more than {FIELDS_MAX} fields"
    return obstacles


def _known(fields: Fields, named: list[str], obstacles: Mapping[str, str]) -> str:
    """List the tables for an error. Those that the statement may name come first, with their columns."""
    if not fields:
        return "No table is known: open it with `table()` first"
    listed = [f"{key!r} ({', '.join(map(repr, (ID_COLUMN, *fields[key])))})" for key in named]
    listed += [f"{key!r} (which SQL cannot read, since {reason})" for key, reason in obstacles.items()]
    listed += [repr(key) for key in sorted(fields.keys() - {*named, *obstacles})]
    return f"The known tables are {', '.join(listed[:NAMES_LISTED])}{', …' * (len(listed) > NAMES_LISTED)}"


def _reason(error: Exception) -> str:
    """Return SQLite's message. It may quote the statement or a value, so control characters are escaped."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in str(error)[:300]).rstrip(".")
