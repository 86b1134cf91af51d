"""Routes psycopg 2 and 3 through the simulated network in a world with a ``Postgres``, and only in such a world."""

import importlib
import itertools
import math
import sys
import threading
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, wraps
from typing import Any
from weakref import WeakKeyDictionary

from gossamer.sim.loop.bound import put
from gossamer.sim.process.database_drivers import guard_drivers
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, dispatching
from gossamer.sim.servers import libpq
from gossamer.sim.servers.services import ServerServices

# The functions of ``psycopg.waiting`` that may poll in C, and their equivalents in Python. Older versions lack some.
_WAITS_IN_PYTHON = {"wait": "wait_selector", "wait_connect": "wait_connect_gen", "_ready": "_ready_poll"}
# The methods of psycopg2 that may wait for the server, or for the mutex of their connection.
_CONNECTION_METHODS = "close commit poll reset rollback set_client_encoding set_isolation_level set_session"
_CURSOR_METHODS = "callproc close copy_expert copy_from copy_to execute executemany fetchall fetchmany fetchone scroll"

# Removes all patches. They are installed exactly while ``libpq.schedulers`` is not empty, which has one entry for each
# server. So the first server installs them, and the end of the last one removes them.
_undo = ExitStack()


def simulate_drivers(world: ServerServices) -> None:
    """Lead the connections of this world's programs through its network, until it ends."""

    def after_end() -> None:
        libpq.schedulers.remove(world.scheduler)
        if not libpq.schedulers:
            _undo.close()

    libpq.schedulers.append(world.scheduler)
    # Not before the programs' ``finally`` blocks have run, which may connect again.
    world._cleanup.callback(after_end)
    if len(libpq.schedulers) == 1:
        # They are imported now, since a driver that was missed would dial a simulated address on the real network.
        if waiting := _installed("psycopg.waiting"):
            _adapt_psycopg(waiting)
        if extensions := _installed("psycopg2.extensions"):
            _adapt_psycopg2(extensions)
        guard_drivers()  # first, so that the redirection replaces the guards, and its end restores them
        libpq.redirect_calls(_undo)
        # These count the statements and cursors of all earlier worlds, and their names cross the network.
        _replace(sys.modules.get("asyncpg.connection"), "_uid", 0)
        for dialect in ("_psycopg_common", "pg8000"):
            module = sys.modules.get(f"sqlalchemy.dialects.postgresql.{dialect}")
            _replace(module, "_server_side_id", itertools.count(1).__next__)


@cache
def _installed(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        return None


def _replace(module: object, name: str, value: object) -> None:
    if hasattr(module, name):
        _undo.callback(setattr, module, name, getattr(module, name))
        setattr(module, name, value)


def _adapt_psycopg(waiting: Any) -> None:
    def check_open(scheduler: Scheduler, original: Function, descriptor: int) -> None:
        if scheduler.loop.kernels.table().find(descriptor) is None:
            original(descriptor)

    for name, in_python in _WAITS_IN_PYTHON.items():
        _replace(waiting, name, getattr(waiting, in_python, None))
    if hasattr(waiting, "_check_fd_closed"):
        _replace(waiting, "_check_fd_closed", dispatching(check_open, waiting._check_fd_closed))
    _replace(waiting, "MAX_BUSY_TIME", math.inf)  # it is measured from a global, which all hosts and worlds share


def _adapt_psycopg2(extensions: Any) -> None:
    def guard(kind: type, names: str, connection_of: Callable[[Any], Any]) -> None:
        for name in names.split():
            original = put(kind, name, _guarded(vars(kind)[name], connection_of))
            _undo.callback(put, kind, name, original)

    guard(extensions.connection, _CONNECTION_METHODS, lambda connection: connection)
    guard(extensions.cursor, _CURSOR_METHODS, lambda cursor: cursor.connection)


def _guarded(method: Function, connection_of: Callable[[Any], Any]) -> Function:
    """Let threads that share a connection wait at a simulated lock, and run the signal handlers that a call delayed.

    psycopg2 holds a real mutex while it waits. A second thread would block on it, and never end its turn.
    """

    @wraps(method)
    def call(self: Any, /, *args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        if (scheduler := libpq.simulating()) is None:
            return method(self, *args, **options)
        locks = scheduler.locals.setdefault(_guarded, WeakKeyDictionary())
        try:
            with locks.setdefault(connection_of(self), threading.RLock()):
                return method(self, *args, **options)
        finally:
            while scheduler.current is not None and scheduler.current.interruptions:
                scheduler.current.interruptions.pop(0)()

    return call
