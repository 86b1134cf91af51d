"""Adapts the real SQLite: it waits for its locks in virtual time, and a process that ends loses its transactions.

SQLite's own wait sleeps in C, where the thread that holds the lock would never get a turn. On a machine's disk, a
power cut loses the commits that ``PRAGMA synchronous`` has left unsynced.
"""

import os
import re
import sqlite3
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from functools import lru_cache, partial
from itertools import count
from pathlib import Path
from typing import Any, Literal, NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit
from weakref import WeakSet

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.machine.file_system import refuse_if_private
from gossamer.sim.machine.machine import Process
from gossamer.sim.machine.sqlite_functions import simulate_functions
from gossamer.sim.process.file_calls import allow_new_constructor, file_stand_in, scheduler_for_files
from gossamer.sim.process.files import wait_for_disk
from gossamer.sim.process.files_of_test import refuse_database_of_test, run_on_database_of_test
from gossamer.sim.process.open_files import OpenFiles, close_later
from gossamer.sim.process.paths import locate, note_use
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.sql_paths import wrap_paths
from gossamer.sim.process.stand_ins import Function

FIRST_PAUSE_S = 0.001  # between two tries, as in SQLite's busy handler
PAUSE_S_MAX = 0.1
OFF, NORMAL, FULL = range(3)  # the values of ``PRAGMA synchronous``
_PARAMETERS = (
    "database", "timeout", "detect_types", "isolation_level", "check_same_thread", "factory", "cached_statements", "uri"
)  # fmt: skip
_NUMBERS = count()  # one for each process of any world that shares a database in memory
_WRITES = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE|CREATE|DROP|ALTER)\b", re.IGNORECASE)


class _Connection(sqlite3.Connection):
    """What ``sqlite3.connect`` returns in a simulated process. ``_set_up`` sets its attributes."""

    _timeout_s = 0.0  # the app's busy timeout; that of SQLite itself is zero
    _thread: int | None = None  # checked here instead of in C, so that a crash can roll back from any thread
    _has_writes = False  # whether it has uncommitted writes
    _is_on_disk = False  # whether the main database is on the machine's disk
    _is_in_memory = False
    _cursors: WeakSet[sqlite3.Cursor]
    _files: dict[str, int]  # its databases on the machine's disk, each with the app's ``synchronous``
    _main: str  # the real path of the main database

    def _call(self, method: Function, *args: Any) -> Any:
        """Run a statement or a commit. Faults may strike before it, and after it if it has committed a write."""
        if self._thread not in (None, threading.get_ident()):
            raise sqlite3.ProgrammingError("SQLite objects created in a thread can only be used in that same thread")
        scheduler = scheduler_for_files()
        process = None if scheduler is None else scheduler.process
        if scheduler is None or process is None:
            return self._retry(method, *args)
        scheduler.before_call("a statement" if args else "the commit")
        is_write = bool(_WRITES.match(args[0])) if args else self._has_writes
        if is_write and self._is_on_disk and process.machine.disk.refusal() is not None:
            raise _full_disk()
        changes = self.total_changes
        is_script = method.__name__ == "executescript"
        sets_level = bool(args) and bool(self._files) and "synchronous" in args[0].lower()
        if not self._has_writes or is_script:
            self._before_commit(process, may_change_level=is_script and sets_level)
        with self._levels_of_app() if sets_level else nullcontext():
            result = self._retry(method, *args)
        note_use(process, *self._files, *(f"{file}-wal" for file in self._files))
        self._has_writes |= is_write or self.total_changes != changes
        has_committed = self._has_writes and not self.in_transaction
        if has_committed or is_script:
            self._after_commit(process)
        if has_committed:
            self._has_writes = False
            scheduler.after_call("the commit")
            if self._is_on_disk:
                wait_for_disk(process)
        return result

    def _before_commit(self, process: Process, *, may_change_level: bool = False) -> None:
        """Let the page cache remember the files that the next commit may leave unsynced."""
        for file, level in self._files.items():
            if level < FULL or may_change_level:
                with process.loop.outside():
                    cache = process.machine.files.cache
                    cache.before_unsynced_commit(file, may_skip_all_syncs=level == OFF or may_change_level)

    def _after_commit(self, process: Process) -> None:
        """Tell the page cache what SQLite would have synced. With a rollback journal there is no log to lose."""
        disk = process.machine.files
        for file, level in self._files.items():
            disk.note_write(file)
            if level >= NORMAL:
                with process.loop.outside():
                    disk.cache.sync_database(file)
            if level >= FULL:
                disk.cache.sync_log(file)

    @contextmanager
    def _levels_of_app(self) -> Iterator[None]:
        """Let the block read and set the app's ``synchronous``. The real one is OFF, since a sync only takes time."""
        cursor = sqlite3.Cursor(self)
        cursor.row_factory = None
        try:
            cursor.execute(f"PRAGMA synchronous = {self._files.get(self._main, FULL)}")
        except sqlite3.Error:  # in a transaction, where the app cannot set it either
            yield
            return
        try:
            yield
        finally:
            with suppress(sqlite3.Error):
                for _, *names in cursor.execute("PRAGMA database_list").fetchall():
                    schema, file = map(os.fsdecode, names)
                    if file in self._files:
                        quoted = schema.replace('"', '""')
                        (self._files[file],) = cursor.execute(f'PRAGMA "{quoted}".synchronous').fetchone()
                cursor.execute("PRAGMA synchronous = OFF")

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
        scheduler = scheduler_for_files()
        if scheduler is None or scheduler.process is None or not isinstance(target, _Connection):
            super().backup(target, **options)
            return
        target._before_commit(scheduler.process)
        super().backup(target, **options)
        note_use(scheduler.process, *target._files, *(f"{file}-wal" for file in target._files))
        target._after_commit(scheduler.process)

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
        if not isinstance(sql, str):
            return method(sql, *args)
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
    if (scheduler := scheduler_for_files()) is not None:
        scheduler.report("sql", sql.strip())
    if tracer_of_app is not None:
        tracer_of_app(sql)


def _full_disk() -> sqlite3.OperationalError:
    error = sqlite3.OperationalError("database or disk is full")
    error.sqlite_errorcode = sqlite3.SQLITE_FULL
    error.sqlite_errorname = "SQLITE_FULL"
    return error


@file_stand_in(sqlite3, "connect")
def _connect(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    if scheduler.process is None:
        return original(*args, **options)
    given = dict(zip(_PARAMETERS, args, strict=False)) | options
    given["factory"] = _extended(given.get("factory", sqlite3.Connection), _Connection)
    return original(*([given.pop("database")] if "database" in given else []), **given)


@file_stand_in(sqlite3.Cursor, "execute", "executemany", "executescript")
def _execute(scheduler: Scheduler, original: Function, cursor: sqlite3.Cursor, sql: Any, /, *args: Any) -> Any:
    """ATTACH and VACUUM INTO open files in C. The SQL function ``host_path`` translates their paths."""
    __tracebackhide__ = True
    if not isinstance(cursor.connection, _Connection):
        return run_on_database_of_test(scheduler, original, cursor, sql, *args)
    if isinstance(sql, str):
        sql = wrap_paths(sql, "host_path")
    return original(cursor, sql, *args)


@file_stand_in(sqlite3.Connection, "backup")
def _back_up(scheduler: Scheduler, original: Function, source: Any, /, target: Any, **options: Any) -> None:
    __tracebackhide__ = True
    if isinstance(target, sqlite3.Connection) and not isinstance(target, _Connection):
        refuse_database_of_test(scheduler, target)
    original(source, target, **options)


@file_stand_in(sqlite3.Connection, "blobopen")
def _open_blob(scheduler: Scheduler, original: Function, connection: Any, /, *args: Any, **options: Any) -> Any:
    __tracebackhide__ = True
    if not isinstance(connection, _Connection) and not options.get("readonly"):
        refuse_database_of_test(scheduler, connection)
    return original(connection, *args, **options)


def _check_database_of_test(_: object, database: object = None, *args: object, **options: object) -> None:
    __tracebackhide__ = True
    if isinstance(database, str | bytes | os.PathLike) and (name := _parse(os.fsdecode(database))) is not None:
        refuse_if_private(name.path)


allow_new_constructor(sqlite3.Connection)


@file_stand_in(sqlite3.Connection, "__init__", for_test=_check_database_of_test)
def _initialize(scheduler: Scheduler, original: Function, connection: Any, /, *args: Any, **options: Any) -> None:
    given = dict(zip(_PARAMETERS, args, strict=False)) | options
    process = scheduler.process
    # The index of a table in memory is part of its document, which a test can still read after the node has stopped.
    is_index = given.get("database") == ":memory:" and is_own_code(type(connection).__module__)
    if process is None or "database" not in given or (is_index and not isinstance(connection, _Connection)):
        original(connection, *args, **options)
        return
    if not isinstance(connection, _Connection):
        try:
            kind: Any = type(connection)
            connection.__class__ = _extended(kind, _Connection)
        except TypeError:  # only an instance of a subclass has room for our attributes
            raise NotSimulated("sqlite3.Connection(…) would bypass the simulator: call sqlite3.connect(…)") from None
    database = _locate(scheduler, os.fsdecode(given.pop("database")))
    # ``_locate`` has taken "file:" for a URI, which not every build of SQLite does by itself.
    original(connection, database.real, **given | {"timeout": 0, "check_same_thread": False, "uri": True})
    connection._timeout_s = given.get("timeout", 5.0)
    connection._thread = threading.get_ident() if given.get("check_same_thread", True) else None
    _set_up(connection, database)
    process.locals.setdefault(_Connection, WeakSet()).add(connection)
    OpenFiles.of(process)  # its files close first, and it knows whether the process exits in order
    process.on_end[_abandon] = None


class _FileName(NamedTuple):
    path: str
    query: str | None = None  # of a URI


def _parse(name: str) -> _FileName | None:
    """Return the file that a database's name or URI stands for, or ``None`` if it has none."""
    if not name.startswith("file:"):
        return None if name in ("", ":memory:") else _FileName(name)
    uri = urlsplit(name)
    path = unquote(uri.path, errors="surrogateescape")
    parameters = dict(parse_qsl(uri.query))
    if path in ("", ":memory:") or parameters.get("mode") == "memory" or parameters.get("vfs") == "memdb":
        return None
    has_drive = os.name == "nt" and path[2:3] == ":"
    return _FileName(path.removeprefix("/") if has_drive else path, uri.query)


class _Database(NamedTuple):
    real: str  # the name or URI for SQLite
    is_in_memory: bool = False
    file: str | None = None  # if it is on the machine's disk


def _locate(scheduler: Scheduler, name: str) -> _Database:
    """Find the file of a database's name or URI."""
    if (file := _parse(name)) is None:
        return _Database(_name_in_process(scheduler, name), is_in_memory=True)
    target = locate(scheduler, file.path, use="write")
    real = target.real
    if (disk := target.disk) is not None:
        with scheduler.loop.outside():
            if not Path(real).is_dir():  # SQLite refuses a folder
                disk.folder.fill_all(real)
                disk.cache.open_database(real)
            if not Path(real).exists():
                disk.note_write(real)
    real_name = real if file.query is None else f"{Path(real).as_uri()}?{file.query}"
    return _Database(real_name, file=None if disk is None else real)


def _name_in_process(scheduler: Scheduler, name: str) -> str:
    """Rename a database in memory. SQLite shares it by its name in the real process, which runs all simulated ones."""
    uri = urlsplit(name)
    parameters = dict(parse_qsl(uri.query))
    is_memdb = parameters.get("vfs") == "memdb"
    is_shared = parameters.get("cache") == "shared" or (is_memdb and uri.path.startswith("/"))
    if scheduler.process is None or not uri.path or not is_shared:
        return name
    number = scheduler.locals.setdefault(_name_in_process, next(_NUMBERS))
    return f"file:/{number}/{uri.path}?{uri.query}" + ("" if is_memdb else "&mode=memory")


def _set_up(connection: _Connection, database: _Database) -> None:
    """Give a connection the paths, the clock and the random numbers of its machine."""
    files = {} if database.file is None else {database.file: FULL}  # the function must not keep the connection alive

    def host_path(name: object) -> str:
        scheduler = scheduler_for_files()
        text = "" if name is None else os.fsdecode(name) if isinstance(name, bytes) else str(name)
        if scheduler is None:
            return text
        attached = _locate(scheduler, text)
        if attached.file is not None:
            files.setdefault(attached.file, FULL)
        return attached.real

    connection._cursors = WeakSet()
    connection._files = files
    connection._main = database.file or ""
    connection._is_on_disk = database.file is not None
    connection._is_in_memory = database.is_in_memory
    connection.create_function("host_path", 1, host_path)
    simulate_functions(connection)
    if connection._is_on_disk:
        with suppress(sqlite3.Error):  # the program's first statement reports a damaged or locked file
            sqlite3.Cursor(connection).execute("PRAGMA synchronous = OFF")
    _Connection.set_trace_callback(connection, None)


def _abandon(process: Process) -> None:
    """Roll back the transactions of an ended process, which releases its locks."""
    for connection in [*process.locals[_Connection]]:
        with suppress(sqlite3.Error), process.loop.outside():  # it is closed already
            for cursor in [*connection._cursors]:
                cursor.close()
            if connection.in_transaction:
                sqlite3.Cursor(connection).execute("ROLLBACK")
            if connection._files:
                _close(process, connection)
            elif not connection._is_in_memory:
                close_later(connection)


def _close(process: Process, connection: _Connection) -> None:
    """Close a connection. The last one of a database makes a checkpoint, which a killed process does not."""
    cache = process.machine.files.cache
    with ExitStack() as readers:
        for file in connection._files:
            if cache.has_unsynced_log(file) and not OpenFiles.of(process).is_flushed:
                # This one is closed last, and cannot write.
                with suppress(sqlite3.Error):
                    reader = sqlite3.connect(f"{Path(file).as_uri()}?mode=ro", uri=True, timeout=0)
                    readers.enter_context(closing(reader)).execute("PRAGMA schema_version").fetchall()
        sqlite3.Connection.close(connection)
