"""The node's side of the turns. The package's docstring has the design."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from pathlib import Path

from gossamer.mesh.control.turns.turn_lock import TurnClaim, TurnLock, busy_error, pinned
from gossamer.transport.base import Env

LEASE_BYTES = 16
IMPORT_WAIT_S = 600.0  # an import that gives up may be half done, so it outwaits any transaction that makes progress


class SpaceTurn:
    """The turn of one space. The methods that wait raise ``TimeoutError`` and ``StorageFault``."""

    def __init__(self, env: Env, lock: TurnLock, space: str) -> None:
        self._env = env
        self._lock = lock
        self._space = space
        # ``_number`` is the highest that was announced, and ``_admitted`` that of the one turn that may commit. A node
        # that has seen no turn yet admits any: the late commit of a killed client has ended with the previous node.
        self._number = 0
        self._admitted: int | bytes | None = None
        self.latest_write: tuple[str, int] | None = None  # the actor and its count, when a turn last began or committed
        self.renewed = asyncio.Event()  # set by the holder of the lease, while it is still at work
        # The node's own writes share the lock. The first one takes it, and the last one releases it.
        self._writes = 0
        self._shared: TurnClaim | None = None
        self._entering = asyncio.Lock()

    def begin(self, number: int) -> int | None:
        """Admit only the turn ``number`` from now on. If that is too low, return the one that it has to exceed."""
        if number <= self._number:
            return self._number
        self._number = number
        self._admitted = number
        return None

    def admits(self, token: int | bytes) -> bool:
        """Whether the turn with this number or lease may still commit."""
        return token == self._admitted or (self._admitted is None and isinstance(token, int))

    @asynccontextmanager
    async def leased(self, timeout_s: float) -> AsyncIterator[bytes]:
        """Hold the turn for a client, and yield its lease."""
        claim = await self._within(timeout_s, self._take())
        try:
            lease = self._admitted = self._env.entropy(LEASE_BYTES)
            yield lease
        finally:
            self._admitted = b""
            claim.release()

    @asynccontextmanager
    async def for_write(self, timeout_s: float) -> AsyncIterator[None]:
        """Hold the turn for a write of this node. It does not exclude others of that kind."""
        self._writes += 1
        try:
            if self._shared is None:
                await self._within(timeout_s, self._share())
            yield
        finally:
            self._writes -= 1
            if self._shared is not None and not self._writes:
                claim, self._shared = self._shared, None
                claim.release()

    async def _share(self) -> None:
        async with self._entering:
            if self._shared is None:
                self._shared = await self._take()

    async def _take(self) -> TurnClaim:
        claim = TurnClaim(self._lock)
        try:
            await claim.acquire()
            # Its last holder has ended. Neither its commit nor its announcement may count if they arrive now.
            self._admitted = b""
            self._number = max(self._number, claim.last_number())
            claim.continued_number()  # so that the next holder announces itself, and waits for this node's commit
        except BaseException:
            claim.release()
            raise
        return claim

    async def _within[T](self, timeout_s: float, wait: Awaitable[T]) -> T:
        try:
            async with asyncio.timeout(timeout_s):
                return await wait
        except TimeoutError:
            raise busy_error(self._space, timeout_s) from None


class Turns:
    """The turns of a node's spaces. ``data`` is its directory."""

    def __init__(self, env: Env, data: str | None) -> None:
        self._env = env
        self._directory = None if data is None else pinned(env.directories, Path(data))
        self._by_space: dict[str, SpaceTurn] = {}  # one for each space that a client has written

    def of(self, space: str) -> SpaceTurn:
        if space not in self._by_space:
            lock = TurnLock(self._env.directories, self._directory, space)
            self._by_space[space] = SpaceTurn(self._env, lock, space)
        return self._by_space[space]
