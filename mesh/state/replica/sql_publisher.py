"""Keeps the derived database of a space's declared tables current, for the SQL connections of its directory.

Only this class commits to that file. A client writes there too, under SQLite's write lock, but then rolls back and
sends the differences. So this never waits for the lock: it tries again later, and readers continue meanwhile.

Two tokens (``mirror_token``) tell other processes what they may do without asking:

    current   the file has all changes, so a transaction may begin
    readable  it has all commits of SQL connections that have returned, and lacks others only because it is locked
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

import msgspec

from gossamer.crdt.declared.derived_database import DerivedDatabase, Step, prepare
from gossamer.crdt.mirror.index import index_of
from gossamer.crdt.mirror.mirror_database import Connection
from gossamer.mesh.base.callbacks import log
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.pinned_path import file_identity
from gossamer.mesh.base.state_config import TURN_NS_MAX
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.state.base.services import Services
from gossamer.mesh.state.disk.fork_gate import GATE
from gossamer.mesh.state.disk.index_files import IndexFiles
from gossamer.mesh.state.disk.mirror_token import EPOCH_BYTES, MirrorToken
from gossamer.mesh.state.disk.reopened import Reopened
from gossamer.mesh.state.disk.volume import VolumeFull, disk_space
from gossamer.mesh.state.replica.model.state import SpaceState
from gossamer.mesh.state.replica.writing.writer import LogWriter
from gossamer.transport.base import MILLISECOND, SECOND, StorageFault, Thread, Timer
from gossamer.transport.offload import offloaded

PAUSE_NS = 20 * MILLISECOND  # before work that no caller waits for, and between two tries for the lock
POLL_NS = MILLISECOND  # between two tries while a caller waits
STEPS_MAX = 64  # in one turn; the limit on time does not work in the simulator, whose clock stands still
OFFLOADED_ROWS_MIN = 4096  # a thread commits this many rows

_FAILURES = (sqlite3.Error, OSError, StorageFault, UnicodeDecodeError, msgspec.DecodeError)
_NOT_DAMAGE = (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_NOMEM)


class SqlPublisher:
    """It begins to follow the document when it is asked. Without ``files``, its database is in memory."""

    def __init__(
        self, services: Services, state: SpaceState, writer: LogWriter, files: IndexFiles | None, cache_bytes: int
    ) -> None:
        self._services = services
        self._state = state
        self._gate = writer.gate
        self._files = files
        self._cache_bytes = cache_bytes
        self._file = Reopened(is_client=False)
        self._database: DerivedDatabase | None = None  # while it follows the document
        self._followed: set[str] = set()
        self._tokens: tuple[MirrorToken, MirrorToken] | None = None  # current and readable, once a client has asked
        # Each change of a followed table raises ``_version``. The file has those up to ``_published``, and readers
        # need those up to ``_acknowledged``.
        self._version = 1
        self._published = 0
        self._acknowledged = 0
        self._undurable = 1  # the version of a client's write that may not be on disk yet
        self._is_committing = False
        self._is_locked = False  # at the latest try
        self._steps: Iterator[Step] | None = None  # of the open transaction
        self._job: object | None = None  # while a thread uses the connection
        self._renews_notes = False  # of all tables, at the next commit. Compactions make them outdated
        self._failure: Exception | None = None  # of the latest try
        self._warned_version = 0  # the one that was published when a failure was logged
        self._is_new_file = False  # so damage is no reason to replace it
        self._waiting = 0
        self._timer: Timer | None = None
        self._turned = asyncio.Event()
        self._is_closed = False

    # -- requests ------------------------------------------------------------------------------------------------------

    async def share(self, lock_wait_s: float | None, unusable: tuple[int, int] | None) -> bytes:
        """Make the file readable, and return its epoch. With ``lock_wait_s``, make it current.

        It is built again if ``unusable`` is its identity, or if it was deleted.
        Raises ``StorageFault`` and ``Closed``, and ``TimeoutError`` if another process keeps the lock for that long.
        """
        if self._files is None:
            raise StorageFault("this node has no data directory, so it cannot serve SQL connections")
        identity = file_identity(self._files.sql)
        if (unusable is not None and identity == unusable) or (identity is None and self._database is not None):
            self.discard()
        while True:
            if self._tokens is None:
                epoch = self._services.env.entropy(EPOCH_BYTES)
                try:
                    self._files.make_folder()
                    self._tokens = (
                        MirrorToken(self._files.sql_current, epoch),
                        MirrorToken(self._files.sql_readable, epoch),
                    )
                except OSError as failure:
                    raise self._fault(failure) from None
            tokens = self._tokens
            try:
                await self._catch_up(lock_wait_s)
            except StorageFault as fault:
                # As in SQLite, reads continue on a full disk. The next one tries again.
                if lock_wait_s is not None or not (self._published and self._is_readable):
                    raise
                if self._warned_version != self._published:
                    self._warned_version = self._published
                    log.warning("%s. Until that ends, its readers lack the writes of other machines", fault)
            if self._tokens is tokens:  # else the file was replaced meanwhile
                self._set_tokens()
                return tokens[0].epoch

    @contextmanager
    def committing(self) -> Iterator[None]:
        """Enclose the write of a SQL transaction. Readers need not see it before ``acknowledge`` returns."""
        self._is_committing = True
        try:
            yield
        finally:
            self._is_committing = False

    async def acknowledge(self) -> None:
        """Let all readers see the transactions that are on disk, or else make them ask."""
        version = self._version
        with suppress(StorageFault, Closed):
            await self._catch_up(None)
        self._acknowledged = max(self._acknowledged, version)
        if self._published < version:
            self._clear_tokens()

    async def read[T](self, work: Callable[[Connection], T]) -> T:
        """Return the result of ``work`` on a readable database, from a thread. Raises like ``share``."""
        self._waiting += 1
        try:
            while True:
                await self._catch_up(None)
                if self._job is None and self._steps is None:
                    break
                self._turned.clear()
                await self._turned.wait()
            job = self._job = object()
            try:
                return await offloaded(
                    self._services.env, partial(self._on_thread, job, work), Thread.SPARE, to_end=True
                )
            except _FAILURES as failure:
                raise self._fault(failure) from None
            finally:
                self._on_job_done(job, None)
        finally:
            self._waiting -= 1
            if self._tokens is None and not self._waiting:
                self._stop()  # no connection needs the file, so writes should not pay for it

    async def _catch_up(self, lock_wait_s: float | None) -> None:
        env = self._services.env
        wanted = self._version
        deadline_ns = env.mono() + int((lock_wait_s or 0) * SECOND)

        def is_over() -> bool:
            if self._published >= wanted or self._failure is not None or self._is_closed:
                return True
            return self._is_locked and (self._is_readable if lock_wait_s is None else env.mono() >= deadline_ns)

        self._waiting += 1
        try:
            if self._undurable > self._published:
                undurable = self._undurable
                await self._gate.wait()
                if self._undurable == undurable:
                    self._undurable = 0
            self._failure = None
            self._turn()
            await wait_until(is_over, self._turned)
        finally:
            self._waiting -= 1
        if self._is_closed:
            raise Closed(f"space {self._state.title!r}")
        if self._published < wanted and self._failure is not None:
            raise self._fault(self._failure)
        if self._published < wanted and lock_wait_s is not None:
            raise TimeoutError(f"another process has kept the SQL file of the space locked for {lock_wait_s:g} s")

    def _fault(self, failure: Exception) -> StorageFault:
        return StorageFault(f"the SQL file of the space {self._state.title!r} cannot be updated: {failure}")

    # -- following the document ----------------------------------------------------------------------------------------

    def invalidate(self, key: str, ids: Sequence[str] | None) -> None:
        if self._database is not None and self._database.invalidate(key, ids):
            self._version += 1
            if self._gate.is_client_writing:
                self._undurable = self._version
            if self._tokens is not None:
                current, readable = self._tokens
                current.clear()
                if not self._is_committing:
                    readable.clear()
            self._wake(PAUSE_NS)

    def on_replaced(self) -> None:
        """The document has other content. The notes in the file tell what differs."""
        self._stop()
        self._wake(PAUSE_NS)

    def _follow(self, key: str) -> None:
        self._followed.add(key)
        index_of(self._state.doc, key).follower = self

    # -- the work ------------------------------------------------------------------------------------------------------

    def _wake(self, pause_ns: int) -> None:
        if self._timer is None and not self._is_closed:
            env = self._services.env
            self._timer = env.call_at(env.mono() + pause_ns, self._turn)

    def _turn(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._turned.set()
        self._is_locked = False
        if self._job is not None or self._is_closed or (self._published == self._version and self._steps is None):
            return
        # A client's write is undone if its commit fails, and no reader may have seen it by then.
        if self._state.doc.is_in_transaction or (self._undurable > self._published and self._gate.pending):
            self._try_later()
            return
        try:
            with self._file.lock:
                self._work()
        except _FAILURES as failure:
            self._on_failure(failure)

    def _try_later(self) -> None:
        self._wake(POLL_NS if self._waiting else PAUSE_NS)

    def _work(self) -> None:
        env = self._services.env
        began_ns = env.mono()
        if self._steps is None and not self._begin():
            self._try_later()
            return
        assert self._steps is not None
        for count, step in enumerate(self._steps, 1):
            if step is not None:
                self._offload(step)
                return
            if count == STEPS_MAX or env.mono() - began_ns >= TURN_NS_MAX:
                self._require_space()
                self._wake(self._services.journal.give_way_ns(began_ns))
                return
        self._steps = None
        if self._published < self._version:
            self._try_later()

    def _offload(self, step: Callable[[], object]) -> None:
        job = self._job = object()
        work = partial(self._on_thread, job, lambda _: step())
        self._services.env.offload(work, partial(self._on_job_done, job), Thread.SPARE)

    def _begin(self) -> bool:
        """Take SQLite's write lock, if it is free."""
        if not self._try_lock():
            self._set_tokens()
            return False
        if self._database is None or self._database.connection is not self._connection():  # as after a fork
            self._database = DerivedDatabase(self._connection(), self._follow)
        self._steps = self._transaction(self._database)
        return True

    def _try_lock(self) -> bool:
        is_open = False
        try:
            connection = self._connection()
            is_open = True
            connection.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError as failure:
            if failure.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:
                raise
            # Only a client that has begun on a current file keeps an open connection from writing.
            self._is_locked = is_open
            return False
        return True

    def _connection(self) -> Connection:
        if self._file.connection is None:
            self._is_new_file = self._files is None or not self._files.sql.exists()
            connection = Connection() if self._files is None else self._files.create_sql(self._cache_bytes)
            prepare(connection)
            self._file.connection = connection
        return self._file.connection

    def _transaction(self, database: DerivedDatabase) -> Iterator[Step]:
        connection = database.connection
        yield from database.update(self._state.doc, is_thorough=self._renews_notes)
        version = self._version
        if database.written_count >= OFFLOADED_ROWS_MIN:
            yield connection.commit
        else:
            connection.commit()
        self._published = version
        self._is_new_file = False
        self._set_tokens()
        self._renews_notes = self._files is not None and self._files.has_long_sql_log()
        if self._renews_notes:
            yield lambda: self._connection().execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()

    def _on_thread[T](self, job: object, work: Callable[[Connection], T]) -> T:
        with self._file.lock, GATE:
            if self._job is not job:
                raise Closed(f"the SQL file of the space {self._state.title!r}")
            return work(self._connection())

    def _on_job_done(self, job: object, outcome: object) -> None:
        if self._job is not job:
            return
        self._job = None
        if isinstance(outcome, _FAILURES):
            self._on_failure(outcome)
        elif isinstance(outcome, BaseException):
            raise outcome
        else:
            self._turn()

    def _require_space(self) -> None:
        """A long update leaves the space that deletes need. A node that has filled its disk has twice that."""
        space = disk_space(self._services.storage)
        if space is not None and space.free < space.headroom // 2:
            raise VolumeFull("the disk is almost full")

    def _on_failure(self, failure: Exception) -> None:
        code = getattr(failure, "sqlite_errorcode", 0) & 0xFF
        is_damage = not isinstance(failure, OSError | StorageFault) and code not in _NOT_DAMAGE
        if is_damage and not self._is_new_file:
            log.warning("the SQL file of the space %r is damaged, and is built again: %s", self._state.title, failure)
            self.discard()
        else:
            self._free_log()
            self._stop()
            self._failure = failure

    def _free_log(self) -> None:
        """What an update has written to SQLite's log would keep a full disk full."""
        with suppress(sqlite3.Error), self._file.lock:
            if (connection := self._file.connection) is not None:
                connection.rollback()
                connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()

    # -- the tokens ----------------------------------------------------------------------------------------------------

    @property
    def _is_readable(self) -> bool:
        return self._published >= self._acknowledged

    def _set_tokens(self) -> None:
        if self._tokens is not None:
            current, readable = self._tokens
            if self._published == self._version:
                current.set()
            if self._published == self._version or (self._is_locked and self._is_readable):
                readable.set()

    def _clear_tokens(self) -> None:
        for token in self._tokens or ():
            token.clear()

    def end_sharing(self) -> None:
        """Stop all clients. Each has to ask again, and then opens the file anew."""
        for token in self._tokens or ():
            token.close()
        self._tokens = None

    # -- ending --------------------------------------------------------------------------------------------------------

    def _stop(self) -> None:
        """Stop following the document, and roll back. Callers that wait make it begin again."""
        self._clear_tokens()
        self._version += 1
        self._undurable = self._version
        self._job = None
        self._file.close()
        self._steps = None
        self._database = None
        self._is_locked = False
        while self._followed:
            index_of(self._state.doc, self._followed.pop()).follower = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._turned.set()

    def discard(self) -> None:
        """Delete the file. A transaction that a client has open there fails."""
        self.end_sharing()
        self._stop()
        self._acknowledged = self._version
        if self._files is not None:
            self._files.remove_sql()
        if self._waiting:
            self._wake(0)

    def discard_if_idle(self) -> bool:
        """Like ``discard``, unless a client has a transaction open. Returns whether it has done so."""
        if self._steps is None and self._job is None:
            with suppress(*_FAILURES), self._file.lock:
                if not self._try_lock():
                    return False
        self.discard()
        return True

    def close(self, *, saves: bool) -> None:
        """``saves``: note the present blocks, so that the next start need not read their records."""
        self._is_closed = True
        self.end_sharing()
        is_idle = self._published == self._version and self._steps is None and self._job is None
        database = self._database
        if saves and is_idle and database is not None and not self._state.doc.is_in_transaction:
            with suppress(*_FAILURES), self._file.lock:
                if database.connection.is_open and self._try_lock():
                    database.write_notes(self._state.doc)
                    database.connection.commit()
        self._stop()
