"""The connection of a client with ``node=``. It uses only the node of its data directory, wherever that runs.

When that node ends, each connection tries to start the next one in its own process, and one of them succeeds. This is
called a takeover. Failing over to another member instead would leave the directory without a node.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Protocol
from weakref import WeakValueDictionary

import msgspec

from gossamer.mesh.base.waits import wait_for_event, wait_until
from gossamer.mesh.base.write_id import SLOT_BYTES, WriteId
from gossamer.mesh.control.caller_thread import current_call, to_loop
from gossamer.mesh.control.client.connection import Attempt, Connection, Request, encoded
from gossamer.mesh.control.client.errors import MeshUnreachable
from gossamer.mesh.control.client.failover import Memory
from gossamer.mesh.control.client.local_node import Admission
from gossamer.mesh.control.client.socket_pool import PooledSession, SocketPool
from gossamer.mesh.control.link_session import LinkSession
from gossamer.mesh.control.machine.connection import START_WAIT_S, STUCK_START_REMEDY, stuck_start
from gossamer.mesh.control.server.attach import Attach
from gossamer.mesh.control.session import Channel, Lost
from gossamer.mesh.control.turns.turn_lock import TurnLock
from gossamer.mesh.core.control_request import ControlExchange, ControlStream, ControlUpload
from gossamer.transport.backoff import Backoff
from gossamer.transport.base import Env
from gossamer.transport.upkeep import Upkeep

POLL_S = 0.02  # between two searches for the node while a request waits
RESTART_S = 1.0  # after a start has failed during a takeover, so that other processes get their turn
KEY_BYTES = 16
POOLED_BYTES_MAX = 32 << 10  # a larger request gains nothing, and its session has to know why the node is silent
RETRIES_S = 60.0  # a request is retried for this long, since short commands may hand the directory on many times


class Folder(Protocol):
    """A data directory whose node any of its clients may run. ``mesh/shared_folder.py`` implements it."""

    async def find(self, env: Env) -> Admission:
        """Ask the running node how to connect. Raises ``MeshUnreachable`` if none answers."""

    async def start(self, *, is_takeover: bool) -> bool:
        """Start the node in this process, and return True. Return False if another process has the directory."""

    @property
    def path(self) -> Callable[[], Path]:
        """A function that returns its present path."""

    def is_starting(self) -> bool:
        """Whether some process has the directory, and is starting its node."""

    def check(self, admission: Admission) -> None:
        """Raise unless the running node is one that this client may use."""


class FolderConnection(Connection):
    """Keeps a client connected to the node of ``folder``, and starts the node whenever no process runs it."""

    keeps_receipts = True

    def __init__(self, folder: Folder, timeout_s: float, memory: Memory) -> None:
        self._folder = folder
        self._admission: Admission
        self._error: Exception | None = None  # why the latest start has failed, or the node is not the right one
        self._failed_at = -inf
        self._lost_at = -inf  # when the latest session ended
        self._is_starting = False
        self._starts_seen = 0  # how often a search for the node has found a start under way
        self._free_slots: list[WriteId] = []  # each with its latest write
        self._pool_key = b""  # by which the node knows the latest session
        self._turn_locks: WeakValueDictionary[str, TurnLock] = WeakValueDictionary()  # by space
        super().__init__(None, lambda: (self._admission.mesh, self._admission.addresses), timeout_s, memory)

    # -- requests ----------------------------------------------------------------------------------------------------

    def directory_of(self, session: LinkSession) -> Path | None:
        return self._folder.path() if self.env.directories.are_real else None

    def turn_lock(self, space: str) -> TurnLock:
        lock = self._turn_locks.get(space)
        if lock is None:
            lock = self._turn_locks[space] = TurnLock(self.env.directories, self._folder.path, space)
        return lock

    def attempt(self) -> Attempt:
        return Attempt(RETRIES_S)

    @contextmanager
    def write_id(self) -> Iterator[WriteId]:
        try:
            last = self._free_slots.pop()
        except IndexError:
            last = WriteId(self.env.entropy(SLOT_BYTES), 0, 0)
        id = WriteId(last.slot, last.sequence + 1, max(self.env.now(), 0))
        yield id
        self._free_slots.append(id)  # not after an error, since the write may then still be running

    async def session(self, patience_s: float = 0.0) -> LinkSession:
        """A start in any process takes long for a large directory, so it gets ``START_WAIT_S`` and not the timeout."""
        if (session := self._session) is not None and session.is_open and not session.is_leaving:
            return session
        await to_loop()
        deadline = self._loop.time() + START_WAIT_S
        while True:
            is_takeover = self._is_takeover
            starts_seen = self._starts_seen
            try:
                return await super().session(patience_s)
            except MeshUnreachable:
                if self._is_starting:
                    await wait_for_event(self._changed, deadline - self._loop.time())
                    if self._session is not None and self._session.is_open:
                        return self._session
                if self._error is not None and not is_takeover:
                    raise self._error from None
                # A start that has ended just before the timeout counts too: there was no time to connect.
                if self._starts_seen == starts_seen and not self._folder.is_starting():
                    raise
                if self._loop.time() >= deadline:
                    raise MeshUnreachable(f"{stuck_start()} ({STUCK_START_REMEDY})") from None

    @asynccontextmanager
    async def open(self, request: Request, patience_s: float = 0.0) -> AsyncIterator[Channel]:
        raw = encoded(request)
        pool = self.pool
        try:
            if pool is not None and (pooled := await self._pooled(pool, request, len(raw))) is not None:
                try:
                    with closing(pooled.open(raw)) as channel:
                        yield channel
                finally:
                    pool.give_back(pooled)
            else:
                async with self._open_in_session(request, raw, patience_s) as channel:
                    yield channel
        except Lost:
            await to_loop()
            if self._session is not None and self._session.is_open:
                await asyncio.sleep(POLL_S)  # a stopping node has declined it, and would at once do so again
            raise

    async def _pooled(self, pool: SocketPool, request: Request, size: int) -> PooledSession | None:
        """Return a connection on which the caller's thread can wait, or None if the event loop has to send it."""
        if pool.has_abandoned:
            await to_loop()
            await wait_until(pool.is_settled, POLL_S)  # at the latest, the end of the session does that
        if current_call() is None or size > POOLED_BYTES_MAX:
            return None
        # Between two items, the caller of a stream may move to the loop, which must not block.
        if isinstance(request, ControlStream | ControlUpload | ControlExchange):
            return None
        return pool.take()

    # -- finding the node --------------------------------------------------------------------------------------------

    @property
    def _is_takeover(self) -> bool:
        """Whether this connection has a node, or had one a moment ago."""
        has_session = self._session is not None and self._lost_at == -inf
        return has_session or self._loop.time() - self._lost_at < self._timeout_s

    async def _connect(self) -> LinkSession | None:
        try:
            self._admission = await self._find_or_start()
            self._folder.check(self._admission)
            self._error = None
            session = await super()._connect()
            self._is_hopeless = False
            return await self._attached(session) if session is not None else None
        except MeshUnreachable as absent:
            self._trouble = absent.why if self._error is None else self._trouble
            self._is_hopeless = False
        except Exception as error:  # noqa: BLE001 - the calls that wait raise it
            self._error = error
            self._failed_at = self._loop.time()
            self._trouble = f"this process cannot take the data directory over: {error}"
            self._is_hopeless = not self._is_takeover  # during a takeover, another process may succeed
        finally:
            self._is_starting = False
        return None

    async def _find_or_start(self) -> Admission:
        self._starts_seen += self._folder.is_starting()
        try:
            return await self._folder.find(self.env)
        except MeshUnreachable:
            if not self._may_start():
                raise
            self._error = None
            self._is_starting = True
            if not await self._folder.start(is_takeover=self._is_takeover):
                self._is_starting = False
                raise
        return await self._folder.find(self.env)

    def _may_start(self) -> bool:
        """After a failed start, only a request causes another one."""
        if self._error is None:
            return True
        is_due = not self._is_takeover or self._loop.time() - self._failed_at >= RESTART_S
        return is_due and self._is_wanted.is_set()

    async def _attached(self, session: LinkSession) -> LinkSession | None:
        """Return ``session`` if it leads to the directory's node. Another node may have taken its port meanwhile."""
        with ExitStack() as unusable, suppress(Lost):
            unusable.callback(session.close)
            if self._admission.node_id == str(session.link.peer):
                if self.env.directories.are_real and SocketPool.is_possible():
                    self._pool_key = self.env.entropy(KEY_BYTES)
                channel = session.open(encoded(Attach(self._is_takeover, self._pool_key or msgspec.UNSET)))
                await channel.answer()
                channel.close()
                unusable.pop_all()
                return session
        return None

    async def _watch(self, session: LinkSession) -> bool:
        lost_at = self._lost_at
        self._lost_at = -inf
        pool = self.pool = SocketPool(self._folder.path, session, self._pool_key) if self._pool_key else None
        try:
            was_usable = await super()._watch(session)
        finally:
            self.pool = None
            if pool is not None:
                pool.close()
        self._lost_at = self._loop.time() if was_usable else lost_at
        return was_usable

    async def _pause(self, backoff: Backoff) -> None:
        if self._is_hopeless:
            await super()._pause(backoff)
            return
        with Upkeep():
            await asyncio.sleep(POLL_S)
            await wait_for_event(self._is_wanted, backoff.next_s())

    # -- no other member will do -------------------------------------------------------------------------------------

    def _addresses(self) -> list[str]:
        return [*self._admission.addresses]

    def _is_chosen(self, session: LinkSession) -> bool:
        return True

    def leave_if_silent(self, session: LinkSession) -> bool:
        return False

    async def _look_for_better(self, session: LinkSession) -> None:
        pass
