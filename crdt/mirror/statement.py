"""Validates a caller's read-only SQL for the mirror, the SQLite copy of a document's tables.

SQLite's authorizer does not see every read: it misses the columns of ``USING``, for example. So a statement is first
compiled in an empty database that has only the views which the caller may read. It runs only if it compiles there too,
and so it cannot name any table of the mirror.
"""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.mirror.mirror_database import Connection, quoted
from gossamer.crdt.mirror.sql_functions import add_functions
from gossamer.crdt.mirror.sql_lists import uses_of
from gossamer.crdt.mirror.sql_tables import ID_COLUMN
from gossamer.crdt.mirror.sql_tokens import replaced, tokens_of
from gossamer.crdt.tables.columns import FIELDS_MAX

STATEMENT_BYTES_MAX = 100_000
VALUE_BYTES_MAX = 16 << 20
ROW_BYTES_MAX = 256 << 20  # SQLite builds a whole row before it can be measured, so each column gets a share of this
PATTERN_BYTES_MAX = 1000  # limits LIKE and GLOB, which cannot be interrupted within one value
NAMES_LISTED = 100  # in an error

_READING = {sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE}
_UNSAFE_FUNCTIONS = {"load_extension", "fts3_tokenizer"}
_TABLE_FUNCTIONS = ("json_each", "json_tree")
_SCHEMA_PAGE = 1  # the root of `sqlite_master`
_IMPLICIT_JOINS = ("using", "natural")  # SQLite does not report the columns that they read
_READ_ONLY = "A statement must be one SELECT, and cannot write"
_QUOTES = "Double quotes enclose a name, so write a string in single quotes"

Fields = Mapping[str, tuple[str, ...]]  # the names of the fields, by the key of their table


class MirrorDamaged(Exception):
    """The file of the mirror is damaged."""


class MirrorClosed(Exception):
    """The mirror has given up its file during a read. It empties such a file, so what was read may be wrong."""


class Checked(NamedTuple):
    """A statement that may run. It reads ``tables``, and a value in it has at most ``value_bytes_max``."""

    text: str
    tables: tuple[str, ...]
    value_bytes_max: int
    fields_read: Fields  # those on which its result may depend
    spellings: tuple[tuple[str, str], ...]  # each part of ``text`` that was replaced, with what the caller wrote


def check(text: str, parameters: int, fields: Fields) -> Checked:
    """Compile a statement with this many ``parameters``. Raises ``InvalidValue``."""
    replacements = [use.replacement for use in uses_of(text) if use.replacement is not None]
    spellings = tuple((it.text, text[it.start : it.end]) for it in replacements)
    obstacles = unreadable_tables(fields)
    named = [key for key in fields if key not in obstacles and _may_name(text, key)]
    text = replaced(text, replacements)
    read: set[tuple[str, str]] = set()
    with closing(Connection(cached_statements=0)) as empty:
        empty.text_factory = lambda raw: raw.decode(errors="replace")  # the compiled form shows literal bytes as text
        stubs = {f"stub:{number}": key for number, key in enumerate(named)}
        for stub, key in stubs.items():
            empty.execute(f"CREATE TABLE {quoted(stub)} (cell)")
            cells = ", ".join(["cell"] * (1 + len(fields[key])))
            empty.execute(view(key, fields[key], f"SELECT {cells} FROM main.{quoted(stub)}"))
        add_functions(empty)
        allowed = open_table_functions(empty)
        restrict(empty, VALUE_BYTES_MAX, read.add)
        _refuse_named_parameters(empty, text)
        try:
            program = empty.execute(f"EXPLAIN {text}", [None] * parameters).fetchall()
        except (sqlite3.Error, ValueError) as wrong:
            raise InvalidValue(f"{reason_of(wrong)}. {_READ_ONLY}. {_known(fields, named, obstacles)}") from None
        try:
            if '"' in text:
                # By default SQLite reads an unknown name in double quotes as a string.
                empty.setconfig(sqlite3.SQLITE_DBCONFIG_DQS_DML, False)
                empty.execute(f"EXPLAIN {text}", [None] * parameters).close()
        except sqlite3.Error as wrong:
            reason, _, _ = reason_of(wrong).replace('"', "").partition(" - ")  # SQLite's own hint would repeat ours
            raise InvalidValue(f"{reason}. {_QUOTES}. {_known(fields, named, obstacles)}") from None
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
    may_read_all = any(token.symbol in _IMPLICIT_JOINS for token in tokens_of(text))
    fields_read = {key: tuple(name for name in fields[key] if may_read_all or (key, name) in read) for key in tables}
    return Checked(text, tables, min(VALUE_BYTES_MAX, ROW_BYTES_MAX // width), fields_read, spellings)


def _refuse_named_parameters(empty: Connection, text: str) -> None:
    """Raise for a parameter such as ``:name``, with advice that the error of ``sqlite3`` lacks."""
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


def open_table_functions(connection: Connection) -> set[str]:
    """Use each table-valued function once, since that counts as a write. Returns their names in compiled SQL."""
    names = set()
    for function in _TABLE_FUNCTIONS:
        with suppress(sqlite3.OperationalError):  # this SQLite was built without JSON
            program = connection.execute(f"EXPLAIN SELECT * FROM main.{function}('[]')").fetchall()
            names |= {step[5] for step in program if step[1] == "VOpen"}
    return names


def restrict(connection: Connection, value_bytes_max: int, on_read: Callable[[tuple[str, str]], None]) -> None:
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


def reason_of(error: Exception) -> str:
    """Return SQLite's message. It may quote the statement or a value, so control characters are escaped."""
    return "".join(char if char.isprintable() else repr(char)[1:-1] for char in str(error)[:300]).rstrip(".")
