"""Adapts the real SQLite: it waits for its locks in virtual time, and a process that ends loses its transactions.

SQLite's own wait sleeps in C, where the thread that holds the lock would never get a turn. On a host's disk, a
commit survives a power cut.
"""

from __future__ import annotations

import os
import re
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Literal, NamedTuple
from urllib.parse import unquote, urlsplit
from weakref import WeakSet

from gossamer.sim.machine.ambient import REPLACEMENTS
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.sqlite_functions import simulate_functions
from gossamer.sim.process.files import wait_for_disk
from gossamer.sim.process.open_files import close_later
from gossamer.sim.process.paths import locate, note_use, warn_if_shared
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, stand_in

FIRST_PAUSE_S = 0.001  # between two tries, as in SQLite's busy handler
PAUSE_S_MAX = 0.1
_PARAMETERS = ("database", "timeout", "detect_types", "isolation_level", "check_same_thread", "factory")
_WRITES = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE|CREATE|DROP|ALTER)\b", re.IGNORECASE)
_OTHER_FILE = re.compile(  # the statement, and the text or parameter that names the file
    r"""((?:^|;)\s*(?:ATTACH(?:\s+DATABASE)?|VACUUM(?:\s+\w+)?\s+INTO)\s+)('(?:[^']|'')*'|"[^"]*"|[?:@$]\w*)""",
    re.IGNORECASE,
)


class _Connection(sqlite3.Connection):
    """What ``sqlite3.connect`` returns in a simulated process. ``_connect`` sets its attributes."""

    _timeout_s = 0.0  # the app's busy timeout; that of SQLite itself is zero
    _thread: int | None = None  # checked here instead of in C, so that a crash can roll back from any thread
    _has_writes = False  # whether it has uncommitted writes
    _is_on_disk = False  # whether the main database is on a host's simulated disk
    _is_in_memory = False
    _has_disk = False  # whether its machine has such a disk, wherever this database is

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._cursors: WeakSet[sqlite3.Cursor] = WeakSet()
        self._files: set[str] = set()  # on a host's disk, with those of attached databases

    def _call(self, method: Function, *args: Any) -> Any:
        """Run a statement or a commit. Faults may strike before it, and after it if it has committed a write."""
        if self._thread not in (None, threading.get_ident()):
            raise sqlite3.ProgrammingError("SQLite objects created in a thread can only be used in that same thread")
        scheduler = Scheduler.here()
        process = None if scheduler is None else scheduler.process
        if scheduler is None or process is None:
            return self._retry(method, *args)
        scheduler.before_call("a statement" if args else "the commit", is_sqlite=True)
        is_write = bool(_WRITES.match(args[0])) if args else self._has_writes
        if is_write and self._is_on_disk and process.machine.disk.refusal() is not None:
            raise _full_disk()
        changes = self.total_changes
        result = self._retry(method, *args)
        note_use(process, *self._files)
        self._has_writes |= is_write or self.total_changes != changes
        if self._has_writes and not self.in_transaction:
            self._has_writes = False
            scheduler.after_call("the commit", is_sqlite=True)
            if self._is_on_disk:
                wait_for_disk(process)
        return result

    def _retry(self, method: Function, *args: Any) -> Any:
        """Call ``method``, and repeat it in virtual time while the database is locked, up to the app's timeout."""
        changes = self.total_changes
        waited_s = 0.0
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                return method(*args)
            except sqlite3.OperationalError as error:
                is_busy = getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY
                # A script or a batch may have failed halfway. Repeating it would apply its first changes twice.
                has_effect = self.total_changes != changes and method.__name__ != "execute"
                if not is_busy or has_effect or waited_s >= self._timeout_s:
                    raise
            time.sleep(pause_s)
            waited_s += pause_s
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    def _take_timeout(self, sql: str) -> None:
        """Take over a timeout that ``sql`` may have set, so that SQLite itself never waits."""
        if "busy_timeout" in sql.lower():
            cursor = sqlite3.Cursor(self)
            (timeout_ms,) = cursor.execute("PRAGMA busy_timeout").fetchone()
            cursor.execute("PRAGMA busy_timeout = 0")
            self._timeout_s = timeout_ms / 1000 or self._timeout_s

    def set_trace_callback(self, trace_callback: Callable[[str], object] | None) -> None:
        """Combine the app's callback with that of the report, since a connection can have only one."""
        super().set_trace_callback(partial(_on_statement, trace_callback))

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

    def backup(self, target: sqlite3.Connection, **options: Any) -> None:
        super().backup(target, **options)
        scheduler = Scheduler.here()
        if scheduler is not None and isinstance(target, _Connection):
            note_use(scheduler.process, *target._files)

    def rollback(self) -> None:
        self._has_writes = False
        super().rollback()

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
        if connection._has_disk:
            # ATTACH and VACUUM INTO open files in C. The SQL function ``host_path`` translates their paths.
            sql = _OTHER_FILE.sub(r"\1host_path(\2)", sql)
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


def _on_statement(tracer_of_app: Callable[[str], object] | None, sql: str) -> None:
    if (scheduler := Scheduler.here()) is not None:
        scheduler.report("sql", sql.strip())
    if tracer_of_app is not None:
        tracer_of_app(sql)


def _full_disk() -> sqlite3.OperationalError:
    error = sqlite3.OperationalError("database or disk is full")
    error.sqlite_errorcode = sqlite3.SQLITE_FULL
    error.sqlite_errorname = "SQLITE_FULL"
    return error


@stand_in(sqlite3, "connect")
def _connect(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    given = dict(zip(_PARAMETERS, args, strict=False)) | options
    process = scheduler.process
    factory = given.get("factory", sqlite3.Connection)
    if process is None or len(args) > len(_PARAMETERS) or not isinstance(factory, type):
        return original(*args, **options)
    database = _locate(scheduler, os.fsdecode(given.pop("database")))
    ours = {"timeout": 0, "check_same_thread": False, "factory": _extended(factory, _Connection)}
    connection = original(database.real, **given | ours)
    connection._timeout_s = given.get("timeout", 5.0)
    connection._thread = threading.get_ident() if given.get("check_same_thread", True) else None
    connection._is_on_disk = database.is_on_disk
    connection._files.update(database.files)
    connection._is_in_memory = database.is_in_memory
    if process.machine.files is not None:
        _simulate(connection)
    elif REPLACEMENTS.running is not None:
        REPLACEMENTS.running.on_unsimulated("sqlite3")
    connection.set_trace_callback(None)
    process.locals.setdefault(_Connection, WeakSet()).add(connection)
    process.on_end[_abandon] = None
    return connection


class _Database(NamedTuple):
    real: str
    is_on_disk: bool = False
    is_in_memory: bool = False
    files: tuple[str, ...] = ()


def _locate(scheduler: Scheduler, name: str) -> _Database:
    """Find the file of a database's name or URI."""
    uri = urlsplit(name) if name.startswith("file:") else None
    path = name if uri is None else unquote(uri.path)
    query = "" if uri is None else uri.query
    if path in ("", ":memory:") or "mode=memory" in query:
        return _Database(name, is_in_memory=True)
    target = locate(scheduler, path)
    if target.disk is None:
        if "mode=ro" not in query:
            warn_if_shared(target)
        return _Database(name if uri is not None else target.real)
    real = target.disk.real_path(target.path)
    with scheduler.loop.outside():
        target.disk.cache.leave_to_database(str(real))
    files = (str(real), f"{real}-wal")
    return _Database(str(real) if uri is None else f"{real.as_uri()}?{query}", is_on_disk=True, files=files)


def _simulate(connection: _Connection) -> None:
    """Give a connection the paths, the clock and the random numbers of a host with a disk."""
    files = connection._files  # the function must not keep the connection alive

    def host_path(name: str) -> str:
        scheduler = Scheduler.here()
        if scheduler is None:
            return name
        database = _locate(scheduler, name)
        files.update(database.files)
        return database.real

    connection._has_disk = True
    connection.create_function("host_path", 1, host_path)
    simulate_functions(connection)
    with suppress(sqlite3.Error):  # the program's first statement reports a damaged or locked file
        sqlite3.Cursor(connection).execute("PRAGMA synchronous = OFF")  # a real sync would only take time


def _abandon(process: Process) -> None:
    """Roll back the transactions of an ended process, which releases its locks."""
    for connection in [*process.locals[_Connection]]:
        with suppress(sqlite3.Error), process.loop.outside():  # it is closed already
            for cursor in [*connection._cursors]:
                cursor.close()
            if connection.in_transaction:
                sqlite3.Cursor(connection).execute("ROLLBACK")
            if connection._is_on_disk:
                sqlite3.Connection.close(connection)
            elif not connection._is_in_memory:
                close_later(connection)
