"""Reads the mirror of a running node from any process of its directory, in the calling thread (``mirror_token``)."""

import threading
import time
from collections.abc import Callable
from weakref import WeakSet

import msgspec

from gossamer.crdt.core.errors import InvalidValue
from gossamer.crdt.mirror.lookup import Catalog
from gossamer.crdt.mirror.mirror_database import CATALOG, Connection, Failure, read_notes
from gossamer.crdt.tables.searches import NotCurrent
from gossamer.mesh.state.disk.fork_gate import WAIT_S
from gossamer.mesh.state.disk.index_files import IndexFiles, intact_identity
from gossamer.mesh.state.disk.mirror_token import map_token
from gossamer.transport.system import at_fork

IDLE_MAX = 8  # connections that a reader keeps; more threads at once open further ones
FORK_POLL_S = 0.001

_READERS: WeakSet[MirrorReader] = WeakSet()
_OPENING = threading.RLock()  # a fork holds it


class MirrorReader:
    """Reads the file that the node has announced with ``epoch``. Raises ``OSError`` and ``ValueError``."""

    def __init__(self, files: IndexFiles, epoch: bytes) -> None:
        self.epoch = epoch
        self.is_open = True
        self._files = files
        self._identity = intact_identity(files.mirror)
        self._token = map_token(files.token)
        self._known: tuple[bytes, Catalog] | None = None  # a value of the token, and the catalog of its commit
        self._idle: list[Connection] = []
        self._connections: set[Connection] = set()  # also those in use
        self._outdated: set[Connection] = set()
        with _OPENING:
            _READERS.add(self)

    def read[T](self, work: Callable[[Connection, Catalog], T], is_short: bool = False) -> T:
        """Return the result of ``work`` on one state of the space, which has all writes so far.

        Short work needs no transaction, since it is cheaper to repeat after a commit. Raises ``NotCurrent``.
        """
        token = self._token[:]
        known = self._known
        is_known = known is not None and known[0] == token
        if not (is_known or token.startswith(self.epoch)):
            raise NotCurrent
        try:
            connection = self._idle.pop()
        except IndexError:
            connection = self._connect()
        try:
            if is_short and is_known:
                assert known is not None
                try:
                    result = work(connection, known[1])
                    if self._token[:] == token:
                        return result
                except InvalidValue:
                    if self._token[:] == token:
                        raise
            return self._in_transaction(connection, work)
        except Failure, UnicodeDecodeError, msgspec.DecodeError:  # the node finds and repairs any damage
            self._close(connection)
            raise NotCurrent from None
        finally:
            if connection in self._connections:
                self._give_back(connection)

    def _in_transaction[T](self, connection: Connection, work: Callable[[Connection, Catalog], T]) -> T:
        token = self._token[:]
        known = self._known
        try:
            connection.execute("BEGIN")
            # The first read decides what a transaction sees.
            if known is not None and known[0] == token:
                connection.execute("PRAGMA schema_version").fetchall()
                catalog = known[1]
            else:
                raw = read_notes(connection, CATALOG).get(CATALOG, b"")
                catalog = known[1] if known is not None and known[1].raw == raw else self._new_catalog(raw)
            if self._token[:] != token or not token.startswith(self.epoch):
                raise NotCurrent
            self._known = (token, catalog)
            result = work(connection, catalog)
            if self._token[:] != token and intact_identity(self._files.mirror) != self._identity:
                raise NotCurrent  # the file may have been emptied meanwhile, and SQLite reads missing pages as zeros
            return result
        finally:
            connection.commit()  # it keeps the temporary views

    def _new_catalog(self, raw: bytes) -> Catalog:
        """SQLite reads the statistics of its planner only once. So the connections end when those are new."""
        catalog = Catalog(raw)
        known = self._known
        if known is not None and known[1].statistics != catalog.statistics:
            self.close_idle()
            self._outdated = set(self._connections)
        return catalog

    def _connect(self) -> Connection:
        with _OPENING:
            if not self.is_open:
                raise NotCurrent
            try:
                connection = self._files.connect_reader()
            except Failure:
                raise NotCurrent from None
            self._connections.add(connection)
        return connection

    def _give_back(self, connection: Connection) -> None:
        if (
            self.is_open
            and len(self._idle) < IDLE_MAX
            and not (connection.in_transaction or connection in self._outdated)
        ):
            self._idle.append(connection)
        else:
            self._close(connection)

    def _close(self, connection: Connection) -> None:
        connection.close()
        self._connections.discard(connection)

    def close_idle(self) -> bool:
        """Close the connections that no thread uses. Returns whether none is left."""
        try:
            while True:
                self._close(self._idle.pop())
        except IndexError:
            return not self._connections

    def close(self) -> None:
        self.is_open = False
        self.close_idle()


def _before_fork() -> None:
    """Close all connections. A child would take SQLite's locks on the file for its own, and inherit a held mutex."""
    _OPENING.acquire()
    deadline = time.monotonic() + WAIT_S
    for reader in [*_READERS]:
        while not reader.close_idle() and time.monotonic() < deadline:
            time.sleep(FORK_POLL_S)


def _in_child() -> None:
    for reader in _READERS:
        reader.is_open = False  # its session with the node is that of the parent
        reader._idle = []
    _OPENING.release()


at_fork(_in_child, before=_before_fork, in_parent=_OPENING.release)
