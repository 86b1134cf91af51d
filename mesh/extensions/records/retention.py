"""Deletes sealed (finished) task records when they expire, and evicts the oldest early at the disk limit."""

import asyncio
import logging
from contextlib import suppress
from math import inf

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.base.setting_names import how_to_set
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.events import TasksEvicted
from gossamer.mesh.extensions.records.index import TIME_MAX, ended_ms_of, key_of
from gossamer.mesh.extensions.records.keeper import DISKLESS_BYTES_MAX, Keeper, bytes_max_of
from gossamer.transport.upkeep import Upkeep

CHECK_EVERY_S = 2.0
EVICTED_PER_TURN = 64  # evictions per iteration of the event loop
YOUNG_MS = 60_000  # a task that ended within this time is not evicted, so that a waiting caller gets its result
REPORT_EVERY_S = 60.0  # at most one event in this time
WARN_EVERY_S = 3600.0  # the warning is repeated, since a single one is easy to miss on a node that runs for weeks

log = logging.getLogger("gossamer.records")


class Retention:
    """Removes this node's sealed records, page by page. Each keeper decides by itself."""

    def __init__(self, context: Context, keeper: Keeper) -> None:
        self._context = context
        self._keeper = keeper
        self._store = keeper.store
        self._index = keeper.store.index
        self._unreported = 0  # evictions since the last event
        self._age_s = 0  # of the record that was evicted last
        self._reported_at = -inf
        self._warned_at = -inf
        self.evicted: int = 0

    async def run(self) -> None:
        """Count the index, and then remove records for as long as the node runs."""
        while True:
            with suppress(StorageFault):
                while not self._index.is_counted:
                    self._index.count()
                    await asyncio.sleep(0)
                # A full volume still takes removals, and may have no other way to recover.
                if self._keeper.fault is None or self._context.disk.is_low():
                    await self._expire()
                    await self._evict()
            self._report()
            with Upkeep(self._next_expiry_s):
                await asyncio.sleep(CHECK_EVERY_S)

    def _next_expiry_s(self) -> float:
        first_ms = min((until_ms for _, until_ms in self._index.expired(TIME_MAX)), default=inf)
        return (first_ms - self._context.now_ms()) / 1000

    async def _expire(self) -> None:
        now_ms = self._keeper.clock.now_ms()
        while due := self._index.expired(now_ms):
            expired = [(name, until_ms) for name, until_ms in due if not await self._postpone(name, until_ms)]
            if self._store.archive is not None:
                await self._store.archive.before_forgetting([name for name, _ in expired])
            for name, until_ms in expired:
                await self._store.forget(name, until_ms)
            # ``expired`` reads only the disk, and would return the same page again.
            await self._store.buffer.written()

    async def _postpone(self, name: str, until_ms: int) -> bool:
        """Give a record the time that a step of the clock has taken from it. Return whether it stays."""
        row = await self._store.row(key_of(name))
        if row is None or row.header.until_ms != until_ms:
            return False
        if not self._keeper.clock.skipped_ms(row.header.kept_since_ms):
            return False
        self._store.put(row, self._keeper.seal(row.header, self._keeper.keep_ms(row.header)))
        self._store.buffer.flush()
        return True

    async def _evict(self) -> None:
        limit = bytes_max_of(self._context)
        while self._index.size > limit:
            # ``oldest`` reads only the disk, and would return records that are already removed.
            await self._store.buffer.written()
            oldest = self._index.oldest()
            if not oldest:
                return
            if self._store.archive is not None:
                await self._store.archive.before_forgetting([name for name, _ in oldest])
            for count, (name, entry) in enumerate(oldest, 1):
                age_ms = self._context.now_ms() - ended_ms_of(name)
                # An end far in the future comes from a wrong clock, and must not suspend the limit until then.
                is_young = abs(age_ms) < YOUNG_MS
                if self._index.size <= limit or is_young:
                    return
                await self._store.forget(name, entry.until_ms)
                self._age_s = max(0, age_ms // 1000)
                self._unreported += 1
                self.evicted += 1
                if count % EVICTED_PER_TURN == 0:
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
                "their keys can run again. Raise %s, which without `data=` is at most %d, "
                "or give frequent tasks a shorter `keep=`",
                limit,
                self._age_s,
                how_to_set("state.finished_tasks_bytes_max"),
                DISKLESS_BYTES_MAX,
            )
        self._context.emit(TasksEvicted(self._unreported, self._age_s, limit))
        self._unreported = 0
        self._reported_at = self._context.clock()
