"""Keeps machines from changing real files through the SQLite connections and log handlers of the test.

A test that imports its app runs the app's top level itself, and so opens the real database and the real log.
"""

import copy
import logging
import os
import sqlite3
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from weakref import WeakSet

from gossamer.mesh.base.own_code import is_own_code
from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.process.file_calls import file_stand_in
from gossamer.sim.process.paths import is_real_for_machine
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function

_handlers_of_machines: WeakSet[logging.FileHandler] = WeakSet()


# -- SQLite ------------------------------------------------------------------------------------------------------------


def run_on_database_of_test(
    scheduler: Scheduler, original: Function, owner: sqlite3.Connection | sqlite3.Cursor, sql: Any, /, *args: Any
) -> Any:
    """Run ``execute``, ``executemany`` or ``executescript``, unless it would write to a real file."""
    __tracebackhide__ = True
    connection = owner.connection if isinstance(owner, sqlite3.Cursor) else owner
    if not isinstance(sql, str) or not (files := _unshared_files(scheduler, connection)):
        return original(owner, sql, *args)
    if original.__name__ == "executescript":  # it returns no rows, so it is there to write
        raise _refusal(*files.values())
    parameters = args[0] if args else ()
    if original.__name__ == "executemany" and args:
        rows = [*args[0]]
        args = (rows, *args[1:])
        parameters = rows[0] if rows else ()
    with scheduler.loop.outside():
        written = [files[number] for number in _written_databases(connection, sql, parameters) if number in files]
    if written:
        raise _refusal(*written)
    return original(owner, sql, *args)


file_stand_in(sqlite3.Connection, "execute", "executemany", "executescript")(run_on_database_of_test)


def refuse_database_of_test(scheduler: Scheduler, connection: sqlite3.Connection) -> None:
    """Raise an error if a connection of the test has a real file that the calling machine must not change."""
    __tracebackhide__ = True
    if files := _unshared_files(scheduler, connection):
        raise _refusal(*files.values())


def _unshared_files(scheduler: Scheduler, connection: sqlite3.Connection) -> dict[int, str]:
    """Return the files of a connection that the caller must not change, by the number of their database."""
    if scheduler.process is None or is_own_code(type(connection).__module__):
        return {}
    with scheduler.loop.outside():
        files = {number: os.fsdecode(file) for number, _, file in _query(connection, "PRAGMA database_list")}
        files = {number: file for number, file in files.items() if Path(file).is_file()}
    return {number: file for number, file in files.items() if not is_real_for_machine(scheduler, file)}


def _written_databases(connection: sqlite3.Connection, sql: str, parameters: Any) -> list[int]:
    """Ask SQLite's compiler, which also knows of triggers and views."""
    try:
        program = _query(connection, f"EXPLAIN {sql}", parameters)
    except sqlite3.Error:
        return []  # the statement itself reports that
    written = []
    for _, name, database, is_write, mode, *_ in program:
        opcode = os.fsdecode(name)
        if opcode == "Vacuum" or (opcode == "Transaction" and is_write) or (opcode == "JournalMode" and mode >= 0):
            written.append(database)
    return written


def _query(connection: sqlite3.Connection, sql: str, parameters: Sequence[Any] = ()) -> list[Any]:
    return sqlite3.Cursor(connection).execute(sql, parameters).fetchall()


def _refusal(file: str, *_: str) -> NotSimulated:
    return NotSimulated(
        f"a SQLite connection of the test would change the real file {file}: open it inside the program, or pass the "
        f"app's function itself to world.host, which loads its module anew. To change the real file, pass "
        f"share=[Path({file!r})]"
    )


# -- logging -----------------------------------------------------------------------------------------------------------


@file_stand_in(logging.FileHandler, "__init__")
def _create_handler(scheduler: Scheduler, original: Function, handler: Any, /, *args: Any, **options: Any) -> None:
    original(handler, *args, **options)
    if scheduler.process is not None:
        _handlers_of_machines.add(handler)
        scheduler.locals.setdefault(logging.FileHandler, set()).add(handler.baseFilename)


@file_stand_in(logging.Handler, "handle")
def _handle(scheduler: Scheduler, original: Function, handler: Any, record: logging.LogRecord) -> Any:
    """Let a file handler of the test write to the machine's own copy of its file. Those of pytest stay real."""
    process = scheduler.process
    if process is None or not isinstance(handler, logging.FileHandler) or handler in _handlers_of_machines:
        return original(handler, record)
    if type(handler).__module__.startswith("_pytest."):
        return original(handler, record)
    if handler.baseFilename in scheduler.locals.get(logging.FileHandler, ()):
        return False  # the process has loaded the same module, whose handler writes this line
    if is_real_for_machine(scheduler, handler.baseFilename):
        return original(handler, record)
    if not process.alive:
        return False
    if handler not in scheduler.locals:
        own: Any = copy.copy(handler)
        own.stream = None  # the first record opens it
        own.createLock()
        scheduler.locals[handler] = own
    return original(scheduler.locals[handler], record)
