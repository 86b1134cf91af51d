"""``connect`` and ``Connection``."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from os import PathLike
from typing import TYPE_CHECKING, Any, Literal, Self

from gossamer.crdt.declared.derived_schema import IS_TWIN, OWN_TABLES
from gossamer.crdt.mirror.mirror_database import quoted
from gossamer.mesh.client import Client
from gossamer.mesh.core.blocking import Blocking
from gossamer.mesh.dbapi.clients import client_for, note_user
from gossamer.mesh.dbapi.cursor import Cursor
from gossamer.mesh.dbapi.errors import ONLY_A_COPY, refusal
from gossamer.mesh.dbapi.node_calls import NodeCalls
from gossamer.mesh.dbapi.session import Begins, Session

if TYPE_CHECKING:
    from gossamer.mesh.blocking_types import BlockingClient

LEGACY_TRANSACTION_CONTROL = -1  # as in ``sqlite3``
_ISOLATION_LEVELS = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")


def connect(
    database: str | PathLike[str] | Client | BlockingClient,
    *,
    space: str = "main",
    check_same_thread: bool = True,
    isolation_level: str | None = "",
    autocommit: bool | int = LEGACY_TRANSACTION_CONTROL,
    detect_types: int = 0,
    cached_statements: int = 128,
    **options: Any,
) -> Connection:
    """Connect to the tables that SQL declares in ``space`` of the data directory ``database``.

    ``options`` are arguments of ``Client``, such as ``secret_file``, ``timeout`` and ``node``. The connections with the
    same ones share a client, which keeps replicating until the program ends. To choose that time yourself, pass a
    client with ``node=`` as ``database``. The other arguments are those of ``sqlite3.connect``.

    Raises ``OperationalError`` if the directory cannot be used, and what ``Client`` raises for its arguments.
    """
    blocking = client_for(database, options)
    connection = Connection(blocking, space, {"detect_types": detect_types, "cached_statements": cached_statements})
    connection._thread = threading.get_ident() if check_same_thread else None
    connection.isolation_level = isolation_level
    connection.autocommit = autocommit
    note_user(blocking, connection)
    with connection._session.file.lock:
        connection._session.connection()
    return connection


def _setting(name: str, identifying: int) -> Callable[..., None]:
    """Return the method ``name``. A call replaces an earlier one with the same first ``identifying`` arguments."""

    def method(self: Connection, /, *arguments: Any, **options: Any) -> None:
        self._check()
        identity = (name, *[*arguments, *options.values()][:identifying])
        self._session.configure(identity, lambda connection: getattr(connection, name)(*arguments, **options))

    method.__name__ = name
    return method


def _query(name: str) -> Callable[..., Any]:
    def method(self: Connection, /, *arguments: Any) -> Any:
        self._check()
        with self._session.file.lock:
            return getattr(self._session.connection(), name)(*arguments)

    method.__name__ = name
    return method


class Connection(sqlite3.Connection):
    """It works like a ``sqlite3.Connection``, and libraries such as pandas take it for one.

    A transaction holds the turn of its space from its first write, or from ``BEGIN``. ``commit`` returns once the
    change is on disk. If it raises, the transaction has ended, and its message says whether it was written.
    """

    Warning = sqlite3.Warning
    Error = sqlite3.Error
    InterfaceError = sqlite3.InterfaceError
    DatabaseError = sqlite3.DatabaseError
    DataError = sqlite3.DataError
    OperationalError = sqlite3.OperationalError
    IntegrityError = sqlite3.IntegrityError
    InternalError = sqlite3.InternalError
    ProgrammingError = sqlite3.ProgrammingError
    NotSupportedError = sqlite3.NotSupportedError

    # The base class is not initialised, so that nothing can write to it in place of the replicated tables.
    def __init__(self, blocking: Blocking, space: str, options: dict[str, Any]) -> None:
        self.row_factory = None
        self.text_factory = str
        self._calls = NodeCalls(blocking, space)
        self._session = Session(self._calls, options)
        self._thread: int | None = None
        self._is_closed = False
        self._isolation_level: str | None = ""
        self._autocommit: bool | int = LEGACY_TRANSACTION_CONTROL
        self._begins: Begins = "as in sqlite3"

    def _check(self) -> None:
        if self._is_closed:
            raise sqlite3.ProgrammingError("Cannot operate on a closed database.")
        if self._thread is not None and self._thread != threading.get_ident():
            raise sqlite3.ProgrammingError(
                "SQLite objects created in a thread can only be used in that same thread: pass check_same_thread=False"
            )

    def _class_columns(self) -> dict[str, list[tuple[str, str]]]:
        """For reflection. ``sqlite_master`` lacks the tables with a class."""
        return self._calls.class_columns()

    # -- statements ----------------------------------------------------------------------------------------------------

    def cursor(self, factory: Callable[[Connection], Cursor] = Cursor) -> Cursor:  # type: ignore[override]
        self._check()
        return factory(self)

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:  # type: ignore[override]
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:  # type: ignore[override]
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, script: str, /) -> Cursor:  # type: ignore[override]
        return Cursor(self).executescript(script)

    def interrupt(self) -> None:
        if (connection := self._session.file.connection) is not None:
            connection.interrupt()

    @property
    def total_changes(self) -> int:
        return self._session.total_changes

    # -- transactions --------------------------------------------------------------------------------------------------

    @property
    def in_transaction(self) -> bool:
        return self._session.transaction.is_open

    @property  # type: ignore[override]
    def isolation_level(self) -> str | None:
        return self._isolation_level

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        if level is not None and level.upper() not in _ISOLATION_LEVELS:
            raise ValueError("isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'")
        if level is None and self._autocommit == LEGACY_TRANSACTION_CONTROL:
            self._session.commit()
        self._isolation_level = level and level.upper()
        self._choose_begins()

    @property
    def autocommit(self) -> bool | int:
        """With False, each write begins a transaction. Unlike in ``sqlite3``, a read does not."""
        return self._autocommit

    @autocommit.setter
    def autocommit(self, mode: bool | int) -> None:
        if not (isinstance(mode, bool) or mode == LEGACY_TRANSACTION_CONTROL):
            raise ValueError("autocommit must be True, False, or sqlite3.LEGACY_TRANSACTION_CONTROL")
        if mode is True:
            self._session.commit()
        self._autocommit = mode
        self._choose_begins()

    def _choose_begins(self) -> None:
        if isinstance(self._autocommit, bool):
            self._begins = "none" if self._autocommit else "all"
        else:
            self._begins = "none" if self._isolation_level is None else "as in sqlite3"

    def commit(self) -> None:
        self._check()
        if self._autocommit is not True:
            self._session.commit()

    def rollback(self) -> None:
        self._check()
        if self._autocommit is not True:
            self._session.rollback()

    def __enter__(self) -> Self:
        self._check()
        return self

    def __exit__(self, kind: object, error: object, traceback: object, /) -> Literal[False]:
        if kind is None:
            self.commit()
        else:
            self.rollback()
        return False

    def close(self) -> None:
        if not self._is_closed:
            self._check()
            self._is_closed = True
            self._session.close()

    def __del__(self) -> None:
        """A forgotten transaction must not keep other writers waiting."""
        if "_session" in vars(self):
            self._session.close()

    # -- settings ------------------------------------------------------------------------------------------------------

    create_function = _setting("create_function", 2)
    create_aggregate = _setting("create_aggregate", 2)
    create_window_function = _setting("create_window_function", 2)
    create_collation = _setting("create_collation", 1)
    set_authorizer = _setting("set_authorizer", 0)
    set_progress_handler = _setting("set_progress_handler", 0)
    set_trace_callback = _setting("set_trace_callback", 0)
    enable_load_extension = _setting("enable_load_extension", 0)
    load_extension = _setting("load_extension", 1)
    getlimit = _query("getlimit")
    getconfig = _query("getconfig")

    def setlimit(self, category: int, limit: int, /) -> int:
        former: int = self.getlimit(category)
        self._session.configure(("setlimit", category), lambda connection: connection.setlimit(category, limit))
        return former

    def setconfig(self, option: int, enable: bool = True, /) -> bool:
        raise refusal("setconfig()", "use the pragma for that setting")

    # -- copies --------------------------------------------------------------------------------------------------------

    def backup(self, target: sqlite3.Connection, **options: Any) -> None:
        """Copy the committed tables to an ordinary SQLite database. A unique index with duplicates is left out."""
        self._check()
        if self.in_transaction:
            raise sqlite3.OperationalError("commit or roll back before a backup")
        with self._session.file.lock:
            self._session.connection().backup(target, **options)
        cursor = sqlite3.Cursor(target)
        select = "SELECT CAST(name AS BLOB) FROM main.sqlite_master WHERE type = 'index' AND instr(sql, ?)"
        for (name,) in cursor.execute(select, (IS_TWIN,)).fetchall():
            cursor.execute(f"DROP INDEX main.{quoted(name.decode())}")
        for table in OWN_TABLES:
            cursor.execute(f"DROP TABLE {table}")

    def iterdump(self, **options: Any) -> Generator[str]:
        with closing(sqlite3.connect("")) as copy:
            self.backup(copy)
            yield from copy.iterdump(**options)

    def serialize(self, *, name: str = "main") -> bytes:
        with closing(sqlite3.connect(":memory:")) as copy:
            self.backup(copy, name=name)
            return copy.serialize()

    def deserialize(self, *arguments: Any, **options: Any) -> None:
        raise refusal("deserialize()", f"{ONLY_A_COPY}, so use `gossamer table import`")

    def blobopen(self, *arguments: Any, **options: Any) -> Any:
        raise refusal("blobopen()", "read and write the whole value")
