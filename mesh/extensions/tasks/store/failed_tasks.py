"""Bounds the failed tasks on a node. They can be retried, so their records are open and their headers in memory."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf

from gossamer.mesh.base.errors import MeshError, StorageFault
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.base.setting_names import how_to_set
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.records.index import size_of
from gossamer.mesh.extensions.records.keeper import bytes_max_of
from gossamer.mesh.extensions.records.records import Records
from gossamer.mesh.extensions.records.retention import REPORT_EVERY_S
from gossamer.mesh.extensions.records.wire import Header
from gossamer.mesh.extensions.tasks.journal.entries import Ended
from gossamer.mesh.extensions.tasks.journal.head import decode_head
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.transport.upkeep import Upkeep

CHECK_EVERY_S = 5.0
SEAL_S = 10.0  # a record whose keepers take longer is tried again at the next check
AT_ONCE = 100  # records that are sealed at the same time
DISK_SHARE = 4  # failed tasks may take a quarter of what sealed records may, in addition to those

log = escaping_logger("gossamer.tasks")


class FailedTasks:
    """Seals the oldest failed tasks beyond the limits. They can still be read until they expire, but not retried."""

    def __init__(self, context: Context, records: Records, journal: Callable[[Header], TaskJournal]) -> None:
        self._context = context
        self._records = records
        self._journal = journal
        self._unreported = 0  # tasks that were sealed since the last warning
        self._reported_at = -inf

    async def run(self) -> None:
        """Enforce the limits until this is cancelled."""
        while True:
            with Upkeep():
                await asyncio.sleep(CHECK_EVERY_S)
            headers = [header for header in self._surplus() if self._may_seal(header)]
            for start in range(0, len(headers), AT_ONCE):
                await asyncio.gather(*map(self._seal, headers[start : start + AT_ONCE]))
            if self._unreported and self._context.clock() - self._reported_at >= REPORT_EVERY_S:
                log.warning(
                    "the %d oldest failed tasks can no longer be retried, since this node holds too many or too large "
                    "ones. Raise %s or finished_tasks_bytes_max",
                    self._unreported,
                    how_to_set("state.failed_tasks_max"),
                )
                self._unreported = 0
                self._reported_at = self._context.clock()

    def _surplus(self) -> list[Header]:
        """Return the failed tasks and their canceled children beyond a limit, counting from the last to end."""
        count_max = self._context.config.state.failed_tasks_max
        bytes_max = bytes_max_of(self._context) // DISK_SHARE
        rows = self._records.keeper.store.open.values()
        # Searching the bytes misses no failed task, and is far cheaper than decoding each head.
        candidates = [row.header for row in rows if b"failed" in row.header.head or b"is_resumable" in row.header.head]
        if len(candidates) <= count_max and sum(map(size_of, candidates)) <= bytes_max:
            return []
        heads = {header.key: decode_head(header.head) for header in candidates}
        failed = [header for header in candidates if heads[header.key].open_state in ("failed", "canceled")]
        failed = [header for header in failed if heads[header.key].next_undo is None]
        failed.sort(key=lambda header: heads[header.key].ended_ms or 0, reverse=True)
        size = 0
        for count, header in enumerate(failed):
            size += size_of(header)
            if count >= count_max or size > bytes_max:
                return failed[count:]
        return []

    def _may_seal(self, header: Header) -> bool:
        members = self._records.members
        # If all keepers sealed it, their claims would fence each other.
        if members.coordinator(header.config) != members.me:
            return False
        # A failure that is not committed may still be replaced, and only a majority can seal a record.
        return header.committed >= header.seq and not members.missing(header.config)

    async def _seal(self, header: Header) -> None:
        journal = self._journal(header)
        count = decode_head(header.head).count
        with suppress(MeshError, StorageFault, TimeoutError):
            async with asyncio.timeout(SEAL_S):
                end = Ended("failed", await self._records.clock.now_ms())
                # A second end seals the record. But after a retry it would make the task fail again.
                await journal.finish(end, lambda: journal.status.count == count)
            if journal.status.is_final:
                self._unreported += 1
