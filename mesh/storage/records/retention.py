"""Forgets sealed records: each after its time, and the oldest ones early while they take too much disk."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from math import inf

from mesh.base.errors import StorageFault
from mesh.core.extension import Context
from mesh.storage.records.events import TasksEvicted
from mesh.storage.records.index import ended_ms_of
from mesh.storage.records.keeper import DISKLESS_BYTES_MAX, Keeper, bytes_max_of

LOOK_EVERY_S = 2.0
TURN = 64  # records that are evicted in one turn of the event loop
YOUNG_MS = 60_000  # a task that ended within this time is not evicted, so that a waiting caller gets its result
REPORT_EVERY_S, WARN_EVERY_S = 60.0, 3600.0  # an event, and a warning

log = logging.getLogger("gossamer.records")


class Retention:
    """Works in pages, and waits for the disk after each."""

    def __init__(self, context: Context, keeper: Keeper) -> None:
        self._context, self._keeper, self._store, self._index = context, keeper, keeper.store, keeper.store.index
        self._unreported, self._age_s, self._reported_at = 0, 0, -inf
        self._warned_at = -inf
        self.evicted = 0

    async def run(self) -> None:
        """Continue for as long as the node runs."""
        while True:
            with suppress(StorageFault):
                while not self._index.is_counted:
                    self._index.count()
                    await asyncio.sleep(0)
                if self._keeper.fault is None:
                    await self._expire()
                    await self._evict()
            self._report()
            await asyncio.sleep(LOOK_EVERY_S)

    async def _expire(self) -> None:
        now_ms = self._context.now_ms()
        while expired := self._index.expired(now_ms):
            if self._store.before_forgetting is not None:
                await self._store.before_forgetting([name for name, _ in expired])
            for name, until_ms in expired:
                await self._store.forget(name, until_ms)
            await self._store.buffer.written()

    async def _evict(self) -> None:
        limit = bytes_max_of(self._context)
        while self._index.size > limit:
            await self._store.buffer.written()
            if not (oldest := self._index.oldest()):
                return
            if self._store.before_forgetting is not None:
                await self._store.before_forgetting([name for name, _ in oldest])
            for count, (name, entry) in enumerate(oldest, 1):
                age_ms = self._context.now_ms() - ended_ms_of(name)
                if self._index.size <= limit or abs(age_ms) < YOUNG_MS:
                    return
                await self._store.forget(name, entry.until_ms)
                self._unreported, self._age_s = self._unreported + 1, max(0, age_ms // 1000)
                self.evicted += 1
                if not count % TURN:
                    await asyncio.sleep(0)
            self._report()

    def _report(self) -> None:
        if not self._unreported or self._context.clock() - self._reported_at < REPORT_EVERY_S:
            return
        limit = bytes_max_of(self._context)
        if self._context.clock() - self._warned_at >= WARN_EVERY_S:
            self._warned_at = self._context.clock()
            log.warning(
                "finished tasks take more than %d bytes on this node, so they are removed %d s after their end, and "
                "their keys can run again. Raise StateConfig.finished_tasks_bytes_max (without `data=` it is at most "
                "%d), or give frequent tasks a shorter `keep=`", limit, self._age_s, DISKLESS_BYTES_MAX,
            )  # fmt: skip
        self._context.emit(TasksEvicted(self._unreported, self._age_s, limit))
        self._unreported, self._reported_at = 0, self._context.clock()
