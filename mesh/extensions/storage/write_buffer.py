"""Collects changes to a store, and writes all that wait in one commit (group commit)."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, ItemsView
from typing import Any

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.state.store import Store
from gossamer.transport.tasks import resolve_if_pending, settle_if_pending

COMMIT_BYTES_MAX = 768 << 10  # a store takes 1 MiB at once
SPARE_BYTES = 160  # size of a change without its value: its key
LIST_BYTES = 64 << 10  # at most, of a value that is not bytes
REMOVED = None
ENDED = "the node is stopping; unwritten data may be lost"

log = logging.getLogger("gossamer.keepers")


class WriteBuffer:
    """A change can be read at once, and is on disk when ``written`` returns. Changes reach the disk in their order.

    ``on_commit`` is called before a commit is assembled, and may add to it. It returns a function to call with the
    written values afterwards. ``on_lost`` is awaited after a commit failed: all changes that were not on disk are lost.
    The buffer is bounded by its callers, which wait for ``written`` before they accept more.
    """

    def __init__(
        self,
        store: Store,
        on_commit: Callable[[], Callable[[dict[str, Any]], object]],
        on_lost: Callable[[StorageFault], Awaitable[None]],
    ) -> None:
        self._store, self._on_commit, self._on_lost = store, on_commit, on_lost
        self._next: dict[str, Any] = {}  # values by key, not on disk yet
        self._in_flight: dict[str, Any] = {}
        self._waiting: list[asyncio.Future[None]] = []
        self._is_wanted = asyncio.Event()
        self._is_failing = False  # only the first of consecutive failures is logged
        self.has_ended = False

    def set(self, key: str, value: Any, *, first: bool = False) -> None:
        """Write ``value`` under ``key`` with the next commit; ``REMOVED`` deletes the key. Should the changes need
        several commits, it follows all that wait, or with ``first`` precedes them."""
        self._next.pop(key, None)
        if first:
            self._next = {key: value, **self._next}
        else:
            self._next[key] = value

    def unwritten(self) -> ItemsView[str, Any]:
        """The changes that are not on disk yet."""
        return (self._in_flight | self._next).items()

    async def get(self, key: str) -> Any:
        """The value under ``key``, or None. Raises ``StorageFault`` if the disk has damaged it."""
        for unwritten in (self._next, self._in_flight):
            if key in unwritten:
                return unwritten[key]
        return await self._store.get(key)

    def flush(self) -> None:
        """Begin a commit, without waiting for it."""
        self._is_wanted.set()

    async def written(self) -> None:
        """Return when all changes so far are on disk. Raises ``StorageFault``: they were lost."""
        if not self._next and not self._in_flight:
            return
        if self.has_ended:
            raise StorageFault(ENDED)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting.append(done)
        self._is_wanted.set()
        await done

    async def run(self) -> None:
        """Commit changes, for as long as the node runs."""
        waiting: list[asyncio.Future[None]] = []
        try:
            while True:
                await self._is_wanted.wait()
                self._is_wanted.clear()
                waiting, self._waiting = self._waiting, []
                await self._write(waiting)
        finally:
            self.has_ended = True
            _fail(waiting + self._waiting, StorageFault(ENDED))

    async def _write(self, waiting: list[asyncio.Future[None]]) -> None:
        on_written = self._on_commit()
        self._in_flight, self._next = self._next, {}
        try:
            await self._commit(self._in_flight)
        except StorageFault as fault:
            if not self._is_failing:
                log.warning("writing to the store %r failed: %s", self._store.name, fault)
            self._is_failing = True
            lost, self._waiting = waiting + self._waiting, []  # later changes may build on the lost ones
            self._next, self._in_flight = {}, {}
            _fail(lost, fault)
            await self._on_lost(fault)
            return
        written, self._in_flight = self._in_flight, {}
        if any(value is not REMOVED for value in written.values()):  # a full disk may still allow removals
            self._is_failing = False
        for each in waiting:
            resolve_if_pending(each)
        on_written(written)

    async def _commit(self, values: dict[str, Any]) -> None:
        size, puts, removed = 0, dict[str, Any](), list[str]()
        for key, value in values.items():
            more = SPARE_BYTES + (len(value) if isinstance(value, bytes) else LIST_BYTES if value else 0)
            if size + more > COMMIT_BYTES_MAX:
                await self._store.update(puts, removed)
                size, puts, removed = 0, {}, []
            size += more
            if value is REMOVED:
                removed.append(key)
            else:
                puts[key] = value
        if puts or removed:
            await self._store.update(puts, removed)


def _fail(waiting: list[asyncio.Future[None]], why: StorageFault) -> None:
    for each in waiting:
        settle_if_pending(each, why)
