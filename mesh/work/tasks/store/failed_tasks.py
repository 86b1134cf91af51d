"""Bounds the failed tasks on a node. They can be retried, so their records are open and their headers in memory."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf

from mesh.base.errors import MeshError, StorageFault
from mesh.base.loggers import escaping_logger
from mesh.core.extension import Context
from mesh.storage.records.index import size_of
from mesh.storage.records.keeper import bytes_max_of
from mesh.storage.records.labels import label_of
from mesh.storage.records.records import Records
from mesh.storage.records.retention import REPORT_EVERY_S
from mesh.storage.records.wire import Header
from mesh.work.tasks.journal.entries import Ended
from mesh.work.tasks.journal.head import decode_head
from mesh.work.tasks.journal.interface import Journal

LOOK_EVERY_S = 5.0
SEAL_S = 10.0  # a record whose keepers take longer is tried again at the next look
AT_ONCE = 100
DISK_SHARE = 4  # they may take a quarter of what sealed records may, in addition to those

log = escaping_logger("gossamer.tasks")


class FailedTasks:
    """Seals the oldest ones beyond the limits. They can still be read for the rest of their time, but not retried."""

    def __init__(self, context: Context, records: Records, journal: Callable[[Header], Journal]) -> None:
        self._context, self._records, self._journal = context, records, journal
        self._unreported, self._reported_at = 0, -inf

    async def run(self) -> None:
        """Continue for as long as the node runs."""
        members = self._records.members
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            mine = [each for each in self._surplus() if members.coordinator(each.config) == members.me]
            mine = [each for each in mine if each.committed >= each.seq and not members.missing(each.config)]
            for first in range(0, len(mine), AT_ONCE):
                await asyncio.gather(*map(self._seal, mine[first : first + AT_ONCE]))
            if self._unreported and self._context.clock() - self._reported_at >= REPORT_EVERY_S:
                log.warning(
                    "the %d oldest failed tasks can no longer be retried, since this node holds too many or too large "
                    "ones. Raise StateConfig.failed_tasks_max or finished_tasks_bytes_max", self._unreported,
                )  # fmt: skip
                self._unreported, self._reported_at = 0, self._context.clock()

    def _surplus(self) -> list[Header]:
        rows = self._records.keeper.store.open.values()
        likely = [row.header for row in rows if b"failed" in row.header.head]  # far cheaper than decoding each head
        count_max, bytes_max = self._context.config.state.failed_tasks_max, bytes_max_of(self._context) // DISK_SHARE
        if len(likely) <= count_max and sum(map(size_of, likely)) <= bytes_max:
            return []
        ends = [(label.ended_ms or 0, each) for each in likely if (label := label_of(each.head)).state == "failed"]
        failed, size = [each for _, each in sorted(ends, key=lambda each: -each[0])], 0
        for count, each in enumerate(failed):
            if count >= count_max or (size := size + size_of(each)) > bytes_max:
                return failed[count:]
        return []

    async def _seal(self, header: Header) -> None:
        journal, count = self._journal(header), decode_head(header.head).count
        with suppress(MeshError, StorageFault, TimeoutError):
            async with asyncio.timeout(SEAL_S):
                end = Ended("failed", await self._records.clock.now_ms())
                await journal.finish(end, lambda: journal.status.count == count)  # unless it was retried meanwhile
            self._unreported += journal.status.is_final
