"""A SQLite connection that is closed before each fork, and opened again at its next use.

A child inherits SQLite's table of file locks. If its parent had the file open, the child's own connections would count
on locks that it does not hold. Only a connection with an open transaction has to stay (``IndexFiles.inherited``).
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING
from weakref import WeakSet

from gossamer.mesh.state.disk.fork_gate import WAIT_S
from gossamer.transport.system import at_fork

if TYPE_CHECKING:
    from gossamer.crdt.mirror.mirror_database import Connection

_ALL: WeakSet[Reopened] = WeakSet()
_CHANGING = threading.RLock()  # a fork holds it
_LOCKED: list[Reopened] = []  # by the present fork


class Reopened:
    """Its owner holds ``lock`` while it uses ``connection``, and opens a new one whenever that is None.

    A client waits for its node while it holds the lock, so a fork takes the locks of clients first.
    """

    def __init__(self, *, is_client: bool) -> None:
        self.connection: Connection | None = None
        self.lock = threading.RLock()
        self.before_close: Callable[[], None] | None = None  # called once, to read the rest of a result
        self.is_client = is_client
        with _CHANGING:
            _ALL.add(self)

    def finish_reading(self) -> None:
        before_close, self.before_close = self.before_close, None
        if before_close is not None:
            before_close()

    def close(self) -> None:
        """Roll back and close. Work on another thread is interrupted."""
        if not self.lock.acquire(blocking=False):
            if (busy := self.connection) is not None and not self.is_client:
                busy.interrupt()
            self.lock.acquire()
        try:
            self.finish_reading()
            connection, self.connection = self.connection, None
            if connection is not None:
                connection.close()
        finally:
            self.lock.release()


def _before_fork() -> None:
    _CHANGING.acquire()
    deadline = time.monotonic() + WAIT_S
    for reopened in sorted(_ALL, key=lambda reopened: not reopened.is_client):
        if reopened.lock.acquire(timeout=max(0.0, deadline - time.monotonic())):
            _LOCKED.append(reopened)
            if reopened.connection is not None and not reopened.connection.in_transaction:
                reopened.close()


def _in_parent() -> None:
    while _LOCKED:
        _LOCKED.pop().lock.release()
    _CHANGING.release()


def _in_child() -> None:
    _LOCKED.clear()
    for reopened in _ALL:
        reopened.connection = None  # it is never closed (``process_forks.keep``)
        reopened.before_close = None
        reopened.lock = threading.RLock()
    _CHANGING.release()


at_fork(_in_child, before=_before_fork, in_parent=_in_parent)
