"""Forwards the items of a node's local archive to the external database, in the order in which they were written.

Every node that stores a task forwards it, so it arrives as long as one of them runs. The writes are idempotent.
"""

import asyncio
import logging
from contextlib import suppress

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.core.extension import Context
from gossamer.mesh.integrations.archive.database import Database
from gossamer.mesh.integrations.archive.drivers import keep_ms_of
from gossamer.mesh.integrations.archive.interface import Archive, ArchiveQuery, ArchiveRow, HasClock, Kind
from gossamer.mesh.integrations.archive.local import LocalArchive
from gossamer.mesh.integrations.archive.losses import Losses

BATCH_ITEMS = 200
AGAIN_S = 1.0  # retry delay after a failure of the local archive
CHECK_EVERY_S = 15.0  # an idle connection is tried, so that ``doctor`` knows its state
PRUNE_EVERY_S = 3600.0
PRUNE_S = 600.0
PRUNED: tuple[Kind, ...] = ("task", "event", "call")

log = logging.getLogger("gossamer.archive")


class Forwarder:
    """The background sender of a node that has an external database."""

    def __init__(self, context: Context, local: LocalArchive, database: Database, losses: Losses) -> None:
        self._context, self._local, self._database, self._losses = context, local, database, losses
        self._has_work, self._lock = asyncio.Event(), asyncio.Lock()
        self._sample: ArchiveRow | None = None  # a row that the database must still have at the next check
        self._check_at = 0.0
        self._has_warned = False
        self.wake = self._has_work.set
        database.supervisor.detail = lambda: f"{database.sent} rows sent, {self.unsent} tasks and calls wait"

    @property
    def unsent(self) -> int:
        """An upper bound for the number of items that have not been forwarded."""
        return self._local.last_seq - self._local.sent_seq

    async def run(self) -> None:
        """Forward new items until the node stops."""
        while True:
            self._has_work.clear()
            try:
                await self.flush()
                self._sample = self._sample or self._database.last_sent
                if self._sample is not None and self._context.clock() >= self._check_at:
                    with suppress(AdapterError):
                        async with self._database.supervisor.use() as driver:
                            await self._check(driver)
                async with asyncio.timeout(CHECK_EVERY_S if self._database.supervisor.state == "up" else 0):
                    await self._has_work.wait()
            except StorageFault:
                await asyncio.sleep(AGAIN_S)
            except TimeoutError:
                await self._database.supervisor.retry(self._check)

    async def _check(self, driver: Archive) -> None:
        """Notice that the database has lost rows. They are not sent again unasked: its owner may have deleted them."""
        self._check_at = self._context.clock() + CHECK_EVERY_S
        row = self._sample
        keep_ms = keep_ms_of(self._database.url)
        if row is None or self._has_warned or 0 < keep_ms < 2 * (self._context.now_ms() - row.at_ms):  # or soon pruned
            await driver.find(ArchiveQuery(limit=1))
        elif not await driver.find(ArchiveQuery(row.kind, row.id, since_ms=row.at_ms, limit=1)):
            self._has_warned = True
            log.warning(
                "%s lacks rows that it had acknowledged. If it was restored or has lost data, restart the nodes with "
                "a new value of resend= in that URL, such as today's date. They then send all that they still have",
                self._database.url,
            )
        self._sample = self._database.last_sent

    async def flush(self) -> None:
        """Return when all is sent, however long that takes. Raises ``StorageFault``."""
        async with self._lock:
            while self._local.exists:
                rows, damaged, seq = await self._local.unsent(BATCH_ITEMS)
                await self._database.put(rows)
                await self._local.mark_sent(seq)
                self._losses.add(damaged, "the rows are damaged in this node's archive. Check its disk")
                if not self.unsent:
                    return

    async def keep_pruning(self) -> None:
        """Remove old rows from the database, if its URL asks for that."""
        while keep_ms := keep_ms_of(self._database.url):
            with suppress(AdapterError):
                for kind in PRUNED:
                    async with self._database.supervisor.use(PRUNE_S) as driver:
                        now_ms = self._context.now_ms()
                        if isinstance(driver, HasClock):
                            now_ms = min(now_ms, await driver.now_ms())
                        await driver.prune(kind, max(0, now_ms - keep_ms))
            await asyncio.sleep(PRUNE_EVERY_S)
