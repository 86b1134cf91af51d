"""Joins the parts of the archive on one node, for one run."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from mesh.adapters.archive.collector import Collector
from mesh.adapters.archive.hand_over import HandOver
from mesh.adapters.archive.history import Question, Reply, newest
from mesh.adapters.archive.local import LocalArchive
from mesh.adapters.archive.losses import Losses
from mesh.adapters.archive.wire import FILE
from mesh.adapters.base.errors import AdapterError
from mesh.base.errors import StorageFault
from mesh.core.extension import Context

if TYPE_CHECKING:
    from mesh.adapters.archive.database import Database
    from mesh.adapters.archive.forwarder import Forwarder
    from mesh.adapters.archive.mirror import Mirror
    from mesh.adapters.base.url import Url

SWEEP_S = 1.0  # a query waits this long for the sweep after a start, which does the newest tasks first
DATABASE_S = 6.0  # and this long for the database, which is less than other members wait
LAST_WRITE_S = 5.0  # a stopping node gives up on a database that takes nothing for this long

log = logging.getLogger("gossamer.archive")


class Archiver:
    """``folder``: for the node's own archive; None keeps that in memory. ``url``: of its database, if it has one."""

    def __init__(self, context: Context, folder: Path | None, url: Url | None, mirrors: tuple[str, ...]) -> None:
        self._context, self.losses = context, Losses(context)
        path = None if folder is None else folder / FILE
        self.local = LocalArchive(path, target=str(url or ""), is_simulated=context.is_simulated)
        context.on_exit(self.local.close)
        self.collector = Collector(context, self.local, self.losses)
        self.transfer = HandOver(context, self.local, self.collector)
        self.database: Database | None = None
        self.forwarder: Forwarder | None = None
        self._mirrors: list[Mirror] = []
        if url is not None or (mirrors and path is not None):
            self._connect(url, path, mirrors)
        jobs = [self.collector.run, self.collector.keep_sweeping, self.collector.keep_pruning]
        jobs += [each.run for each in self._mirrors]
        jobs += [] if self.forwarder is None else [self.forwarder.run, self.forwarder.keep_pruning]
        self._tasks = [context.spawn(each(), "archive") for each in jobs]

    def _connect(self, url: Url | None, path: Path | None, mirrors: tuple[str, ...]) -> None:
        """Without a URL, mirrors are tables in the node's own file."""
        from mesh.adapters.archive.database import Database
        from mesh.adapters.archive.forwarder import Forwarder
        from mesh.adapters.archive.mirror import Mirror
        from mesh.adapters.base.url import Url

        self.database = database = Database(self._context, url or Url("sqlite", path=str(path)), self.losses)
        self._mirrors = [Mirror(self._context, database, each) for each in mirrors]
        if url is not None:
            self.forwarder = Forwarder(self._context, self.local, database, self.losses)
            self.collector.on_written = self.forwarder.wake

    def close(self) -> None:
        for each in self._tasks:
            each.cancel()
        self.losses.report()

    @property
    def shared_database(self) -> str:
        """The name of its database, unless that is a file, which is another one on each machine."""
        return "" if self.database is None or self.database.url.scheme == "sqlite" else str(self.database.url)

    async def answer(self, question: Question) -> Reply:
        """What this node and its database have. Raises ``StorageFault``."""
        with suppress(TimeoutError):
            async with asyncio.timeout(SWEEP_S):
                await self.collector.swept()
        await self.collector.flush()
        query, database = question.query, self.database
        rows = await self.local.find(query)
        if database is None or (question.asked and question.asked == self.shared_database):
            return Reply(True, rows)
        try:
            async with asyncio.timeout(DATABASE_S):
                return Reply(True, query.select(newest(rows + await database.find(query))))
        except (AdapterError, TimeoutError):
            return Reply(True, rows, (str(database.url),))

    async def hand_over(self, deadline: float) -> None:
        """Write all that waits. What the database does not get goes to members that stay."""
        try:
            async with asyncio.timeout(deadline - self._context.clock()):
                with suppress(TimeoutError):
                    async with asyncio.timeout(SWEEP_S):
                        await self.collector.swept()
                await self.collector.flush()
                await self._last_writes()
                await self.collector.flush()
                await self.transfer.give()
                await self.collector.flush()
        except (StorageFault, TimeoutError) as failed:
            reason = str(failed) or "the time for it was over"
            log.warning("the archive was not handed over in full, and stays on this node's disk: %s", reason)

    async def _last_writes(self) -> None:
        if (database := self.database) is None:
            return
        parts = [*self._mirrors, *filter(None, [self.forwarder])]
        writing = asyncio.gather(*(each.flush() for each in parts), return_exceptions=True)
        try:
            sent = -1
            while not writing.done() and sent < (sent := database.sent):
                await asyncio.wait([writing], timeout=LAST_WRITE_S)
            if not writing.done():
                log.warning("%s lacks this node's last rows; they are sent by other members, or later", database.url)
        finally:
            writing.cancel()
