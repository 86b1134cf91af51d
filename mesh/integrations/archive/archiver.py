"""Creates and coordinates the archive's components on a running node: collector, forwarder, mirrors and hand-over."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import suppress
from math import isinf
from pathlib import Path
from typing import TYPE_CHECKING

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.base.waits import wait_for_event
from gossamer.mesh.core.extension import Context, StoredItem
from gossamer.mesh.core.hand_over import Round, fate, hand_over
from gossamer.mesh.integrations.archive.collector import Collector
from gossamer.mesh.integrations.archive.hand_over import HandOver
from gossamer.mesh.integrations.archive.history import FindRequest, Reply, newest, read_pages
from gossamer.mesh.integrations.archive.interface import ArchiveQuery, ArchiveRow, valid_time
from gossamer.mesh.integrations.archive.local import STATEMENT_IDS, LocalArchive
from gossamer.mesh.integrations.archive.losses import Losses
from gossamer.mesh.integrations.archive.visibility import visible
from gossamer.mesh.integrations.archive.wire import FILE

if TYPE_CHECKING:
    from gossamer.mesh.integrations.archive.database import Database
    from gossamer.mesh.integrations.archive.drivers import Target
    from gossamer.mesh.integrations.archive.forwarder import Forwarder
    from gossamer.mesh.integrations.archive.mirror import Mirror

SWEEP_S = 1.0  # a query waits this long for the sweep after a start, which does the newest tasks first
DATABASE_S = 6.0  # and this long for the database, which is less than other members wait
LAST_WRITE_S = 5.0  # a stopping node gives up on a database that takes nothing for this long

log = logging.getLogger("gossamer.archive")


class Archiver:
    """Runs a node's archive, stored in ``folder`` (None: in memory). ``target`` is its external database, if any."""

    def __init__(self, context: Context, folder: Path | None, target: Target | None, mirrors: tuple[str, ...]) -> None:
        self._context, self.losses = context, Losses(context)
        path = None if folder is None else folder / FILE
        self.local = LocalArchive(path, target=str(target.url) if target else "", is_simulated=context.is_simulated)
        context.on_exit(self.local.close)
        self.collector = Collector(context, self.local, self.losses)
        self._has_tried_database = False  # in the hand-over
        self._why_left = "timed out"  # unless the hand-over ends before its deadline
        self.transfer = HandOver(context, self.local, self.collector)
        self.database: Database | None = None
        self.forwarder: Forwarder | None = None
        self._mirrors: list[Mirror] = []
        if target is not None or mirrors:
            self._connect(target, path, mirrors)
        jobs = [self.collector.run, self.collector.keep_sweeping, self.collector.keep_pruning]
        jobs += [each.run for each in self._mirrors]
        jobs += [] if self.forwarder is None else [self.forwarder.run, self.forwarder.keep_pruning]
        self._tasks = [context.spawn(each(), "archive") for each in jobs]

    def _connect(self, target: Target | None, path: Path | None, mirrors: tuple[str, ...]) -> None:
        """Without a target, mirrors are tables in the node's own file. A simulated node has them in memory."""
        from gossamer.mesh.base.urls.url import Url
        from gossamer.mesh.integrations.archive.database import Database
        from gossamer.mesh.integrations.archive.drivers import Target
        from gossamer.mesh.integrations.archive.forwarder import Forwarder
        from gossamer.mesh.integrations.archive.memory import MemoryArchive
        from gossamer.mesh.integrations.archive.mirror import Mirror

        own = Target(Url("sqlite", path=str(path)))
        if path is None:
            memory = MemoryArchive()
            own = Target(Url("sqlite", path=":memory:"), lambda _: memory)
        self.database = database = Database(self._context, target or own, self.losses)
        self._mirrors = [Mirror(self._context, database, each) for each in mirrors]
        if target is not None:
            self.forwarder = Forwarder(self._context, self.local, database, self.losses)
            self.collector.on_written = self.forwarder.wake

    def close(self) -> None:
        for each in self._tasks:
            each.cancel()
        self.losses.report()

    @property
    def shared_database(self) -> str:
        """The name of the external database, unless that is a file, which machines do not share."""
        return "" if self.database is None or self.database.url.scheme == "sqlite" else str(self.database.url)

    async def _flush(self) -> StorageFault | None:
        """Write what has ended so far. After a fault, what was written earlier can often still be read."""
        with suppress(TimeoutError):
            async with asyncio.timeout(SWEEP_S):
                await self.collector.swept()
        try:
            await self.collector.flush()
        except StorageFault as fault:
            return fault
        return None

    async def answer(self, request: FindRequest, hidden: frozenset[str]) -> Reply:
        """What this node and its database have outside of the ``hidden`` namespaces. Raises ``StorageFault``."""
        silent = [] if await self._flush() is None else [self._context.node.name]
        is_read_by_asker = request.asked and request.asked == self.shared_database
        database = None if is_read_by_asker else self.database

        async def find(query: ArchiveQuery) -> list[ArchiveRow]:
            rows = await self.local.find(query)
            if database is None or str(database.url) in silent:
                return rows
            try:
                async with asyncio.timeout(DATABASE_S):
                    return query.select(newest(rows + await database.find(query)))
            except AdapterError, TimeoutError:
                silent.append(str(database.url))
                return rows

        if hidden:
            # The requester takes a short page for the last one, so further rows replace the hidden ones.
            rows = [*await read_pages(request.query, find, lambda page: visible(page, hidden, find))]
        else:
            rows = await find(request.query)
        return Reply(True, rows, tuple(silent))

    async def stored_items(self) -> AsyncGenerator[StoredItem]:
        """Yield all items, the last written first. Raises ``StorageFault``."""
        await self._flush()
        before_seq = None
        while page := await self.local.times(before_seq, STATEMENT_IDS, only_unsent=False):
            before_seq, _, _ = page[-1]
            for _, row_id, at_ms in page:
                yield self._stored_item(row_id, at_ms)

    async def unsent_items(self, count: int) -> list[StoredItem]:
        """Return the last ``count`` items that no database has. Raises ``StorageFault``."""
        page = await self.local.times(None, count, only_unsent=True)
        return [self._stored_item(row_id, at_ms) for _, row_id, at_ms in page]

    def _stored_item(self, row_id: str, at_ms: int) -> StoredItem:
        until_ms = at_ms + 1000 * self._context.config.archive.keep_s
        # Copies are compared by their end, as in the sweep, which does not renew a row for its version alone.
        return StoredItem(f"archived {row_id}", at_ms, None if isinf(until_ms) else valid_time(int(until_ms)), at_ms)

    async def hand_over(self, deadline: float) -> None:
        """Write all that waits. What the database does not get goes to members that stay."""
        await hand_over(self._context, self, deadline)

    async def move(self) -> Round:
        """Try one set of successors. The archive counts as one item."""
        try:
            await self._flush()
            if self.database is not None and not self._has_tried_database:
                self._has_tried_database = True
                await self._last_writes(self.database)
            if await self.transfer.give():
                return Round(1)
            await self.collector.flush()
            self._why_left = "no member accepted them" if self.transfer.was_refused else ""
        except StorageFault as fault:
            self._why_left = str(fault)
        return Round(0)

    def left_behind(self) -> list[str]:
        if not self._why_left:
            return []
        return [f"rows of this node's archive were not handed over ({self._why_left}): {fate(self._context)}"]

    async def _last_writes(self, database: Database) -> None:
        is_done = asyncio.Event()

        async def write() -> None:
            if self.forwarder is not None:
                with suppress(StorageFault):
                    await self.forwarder.flush()
            for each in self._mirrors:
                await each.flush()
            is_done.set()

        self._tasks.append(self._context.spawn(write(), "archive"))
        while not is_done.is_set():
            sent = database.sent
            if not await wait_for_event(is_done, LAST_WRITE_S) and database.sent == sent:
                log.warning(
                    "%s lacks this node's last rows. Other members will send them, or this node after a restart",
                    database.url,
                )
                return
