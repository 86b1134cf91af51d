"""SQLite is real. But it waits for its locks in virtual time, and a process that ends loses its transactions.

SQLite's own wait sleeps in C, where the thread that holds the lock would never get a turn.
"""

from __future__ import annotations

import sqlite3
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Literal
from weakref import WeakSet

from sim.machine.machine import Process
from sim.process.scheduler import Scheduler
from sim.process.stand_ins import Function, stand_in

PAUSE_S = (0.001, 0.1)  # the first and the longest between two tries, as in SQLite's busy handler
_PARAMETERS = ("database", "timeout", "detect_types", "isolation_level", "check_same_thread", "factory")


class _Connection(sqlite3.Connection):
    _timeout_s = 0.0
    _thread: int | None = None  # checked here instead of in C, so that a crash can roll back from any thread

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._cursors: WeakSet[sqlite3.Cursor] = WeakSet()

    def _call(self, method: Function, *args: Any) -> Any:
        if self._thread not in (None, threading.get_ident()):
            raise sqlite3.ProgrammingError("SQLite objects created in a thread can only be used in that same thread")
        if (scheduler := Scheduler.here()) is not None:
            scheduler.let_others_run()
        changes = self.total_changes
        waited_s = 0.0
        pause_s = PAUSE_S[0]
        while True:
            try:
                return method(*args)
            except sqlite3.OperationalError as error:
                is_busy = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY
                has_effect = self.total_changes != changes and method.__name__ != "execute"
                if not is_busy or has_effect or waited_s >= self._timeout_s:
                    raise
            time.sleep(pause_s)
            waited_s += pause_s
            pause_s = min(2 * pause_s, PAUSE_S[1])

    def _take_timeout(self, sql: str) -> None:
        if "busy_timeout" in sql.lower():
            cursor = sqlite3.Cursor(self)
            (timeout_ms,) = cursor.execute("PRAGMA busy_timeout").fetchone()
            cursor.execute("PRAGMA busy_timeout = 0")
            self._timeout_s = timeout_ms / 1000 or self._timeout_s

    def cursor(self, factory: Any = sqlite3.Cursor) -> Any:
        cursor = super().cursor(_extended(factory, _Cursor))
        self._cursors.add(cursor)
        return cursor

    def execute(self, *args: Any) -> Any:
        return _Connection.cursor(self).execute(*args)

    def executemany(self, *args: Any) -> Any:
        return _Connection.cursor(self).executemany(*args)

    def executescript(self, *args: Any) -> Any:
        return _Connection.cursor(self).executescript(*args)

    def commit(self) -> None:
        self._call(super().commit)

    def __exit__(self, *error: Any) -> Literal[False]:
        try:
            if error[0] is None:
                _Connection.commit(self)
        finally:
            self.rollback()
        return False


class _Cursor(sqlite3.Cursor):
    def _run(self, method: Function, sql: str, *args: Any) -> Any:
        connection: Any = self.connection
        connection._call(method, sql, *args)
        connection._take_timeout(sql)
        return self

    def execute(self, *args: Any) -> Any:
        return self._run(super().execute, *args)

    def executemany(self, sql: str, rows: Iterable[Any], /) -> Any:
        return self._run(super().executemany, sql, [*rows])

    def executescript(self, sql: str, /) -> Any:
        return self._run(super().executescript, sql)


@lru_cache(64)
def _extended(factory: Any, ours: type) -> Any:
    """The app's own subclass, with ``ours`` between it and SQLite's class."""
    if not isinstance(factory, type):
        return factory
    return ours if issubclass(ours, factory) else type(factory.__name__, (factory, ours), {})


@stand_in(sqlite3, "connect")
@stand_in(sqlite3.dbapi2, "connect")
def _connect(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    given = dict(zip(_PARAMETERS, args, strict=False)) | options
    process, factory = scheduler.process, given.get("factory", sqlite3.Connection)
    if process is None or len(args) > len(_PARAMETERS) or not isinstance(factory, type):
        return original(*args, **options)
    ours = {"timeout": 0, "check_same_thread": False, "factory": _extended(factory, _Connection)}
    connection = original(given.pop("database"), **given | ours)
    connection._timeout_s = given.get("timeout", 5.0)
    connection._thread = threading.get_ident() if given.get("check_same_thread", True) else None
    process.locals.setdefault(_Connection, WeakSet()).add(connection)
    process.on_end[_roll_back] = None
    return connection


def _roll_back(process: Process) -> None:
    for connection in [*process.locals[_Connection]]:
        with suppress(sqlite3.Error):  # it is closed, or has no transaction
            for cursor in [*connection._cursors]:
                cursor.close()
            sqlite3.Cursor(connection).execute("ROLLBACK")
