"""The extension for the archive. It loads its parts when there is something to archive, or a query."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from contextlib import aclosing
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.pinned_path import PinnedPath
from gossamer.mesh.core.extension import Context, Extension, StoredItem
from gossamer.mesh.core.handles import OWN_SPACES
from gossamer.mesh.core.metrics import EMPTY, Fill
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.integrations.archive.wire import FETCH, FILE, FIND, KNOWN, OFFER, OPERATIONS, STAYS, chunks
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.integrations.archive.archiver import Archiver
    from gossamer.mesh.integrations.archive.drivers import Target
    from gossamer.mesh.integrations.archive.history import ArchiveList, FindRequest, Reply

OFF = "off"


class ArchiveExtension(Extension):
    """``Node`` describes the arguments of ``configure`` and ``history``."""

    control = ("gossamer.mesh.integrations.archive.control",)

    def __init__(self) -> None:
        self._wanted: bool | None = None  # None: if the node has a real disk
        self._target: Target | None = None
        self._data: str | None = None
        self._mirrors: tuple[str, ...] = ()
        self._calls: bool | str = False
        self._archiver: Archiver | None = None
        self._is_on = self._is_stopping = False

    def configure(
        self,
        archive: object,
        *,
        data: str | None,
        mirror: str | Iterable[str] = (),
        calls: bool | str = False,
    ) -> None:
        """Validate and store the archive options. Raises ``ValueError``, ``TypeError`` and ``MissingExtra``."""
        if calls not in (False, True, "bodies"):
            raise ValueError(f'archive_calls must be True, False or "bodies", got {calls!r:.80}')
        mirrors = (mirror,) if isinstance(mirror, str) else tuple(dict.fromkeys(mirror))
        for each in mirrors:
            if not isinstance(each, str) or not each or each.startswith(OWN_SPACES):
                raise ValueError(f"{each!r:.80} cannot be mirrored: give the name of one of your spaces")
        if isinstance(archive, bool | None) or archive == OFF:
            self._wanted = None if archive is None else archive is True
        else:
            from gossamer.mesh.integrations.archive.drivers import Target

            self._wanted, self._target = True, Target.of(archive)
        if (mirrors or calls) and self._wanted is False:
            raise ValueError("the archive is off, so it cannot store mirrors or calls: turn it on, or omit those")
        if self._target is None and data is None and (mirrors or (calls and not self._wanted)):
            raise ValueError("mirrors and calls need an archive: give the node a data directory or an archive's URL")
        self._data, self._mirrors, self._calls = data, mirrors, calls

    def open(self, context: Context) -> None:
        super().open(context)
        is_default = self._data is not None and not context.is_simulated
        self._folder = PinnedPath(self._data) if self._data is not None and is_default else None
        self._pinned_target = None if self._target is None or context.is_simulated else self._target.pinned()
        self._is_on = (is_default or bool(self._calls)) if self._wanted is None else self._wanted
        self._is_stopping = False
        self._handed_over = asyncio.Event()
        context.serve(FIND, self._on_find)
        context.serve(KNOWN, self._on_known)
        context.serve(STAYS, self._on_stays)
        context.serve(OFFER, self._on_offer)
        context.serve(FETCH, self._on_fetch)
        context.serve(OPERATIONS, self._on_operations)
        if self._is_on:
            RecordsExtension.of(context.node).on_keeper = lambda keeper: self.archiver.collector.watch(keeper)
        self._declare_metrics(context)

    def _declare_metrics(self, context: Context) -> None:
        def read(figure: Callable[[Archiver], float]) -> Callable[[], float]:
            return lambda: 0 if self._archiver is None else figure(self._archiver)

        def count(name: str, description: str, figure: Callable[[Archiver], float]) -> None:
            metrics.computed("counter", name, description, (), lambda: {(): read(figure)()})

        metrics = context.metrics
        metrics.gauge("archive_bytes", "Disk space used by this node's own archive.", read(lambda it: it.local.size))
        metrics.gauge(
            "archive_unsent",
            "Tasks and calls that this node has not sent to its database yet.",
            read(lambda it: it.forwarder.unsent if it.forwarder else 0),
        )
        count(
            "archive_rows_sent_total",
            "Rows that this node has written to its database.",
            lambda it: it.database.sent if it.database else 0,
        )
        count("archive_rows_lost_total", "Rows that this node could not archive.", lambda it: it.losses.total)
        metrics.queue(
            "archive",
            "bytes",
            "Tasks and calls that wait for this node's own archive. At the limit further ones are counted as lost.",
            self._fill,
        )

    def _fill(self) -> Fill:
        return EMPTY if self._archiver is None else self._archiver.collector.fill()

    def start(self) -> None:
        if self._is_on and (self._target or self._mirrors or self._calls):
            collector = self.archiver.collector
            if self._calls:
                from gossamer.mesh.integrations.archive.calls import Calls

                calls = Calls(self.context, collector, with_bodies=self._calls == "bodies")
                AgentsExtension.of(self.context.node).on_answered.append(calls.record)

    @property
    def archiver(self) -> Archiver:
        """The node's archiver. Its archive must be enabled. Raises ``Closed``."""
        if self._archiver is None:
            from gossamer.mesh.integrations.archive.archiver import Archiver

            context = self.context
            target = self._pinned_target or self._target
            folder = None if self._folder is None else self._folder()
            if target is not None and context.is_simulated:
                from gossamer.mesh.integrations.archive.drivers import BUILT_IN

                target = None if target.url.scheme in BUILT_IN else target  # nothing may reach the real world
            self._archiver = Archiver(context, folder, target, self._mirrors)
        return self._archiver

    async def history(self, **fields: Any) -> ArchiveList:
        """Query the archive. ``fields`` are those of ``ArchiveQuery``, and ``since``. Raises ``ValueError``."""
        from gossamer.mesh.integrations.archive.history import Search, checked_query

        query = checked_query(self.context.now_ms(), **fields)
        return await Search(self.context, self._reply, self.archiver.shared_database if self._is_on else "").run(query)

    @property
    def is_idle(self) -> bool:
        return not self._is_on

    async def drain(self, grace_s: float) -> None:
        self._is_stopping = True

    async def hand_over(self, deadline: float) -> None:
        try:
            if self._may_have_items():
                await self.archiver.hand_over(deadline)
        finally:
            self._handed_over.set()

    def _lacks_successor(self) -> bool:
        return self._is_on and self._archiver is not None and self._archiver.transfer.lacks_successor

    async def _stored_items(self) -> AsyncGenerator[StoredItem]:
        if self._is_on and self._may_have_items():
            async with aclosing(self.archiver.stored_items()) as items:
                async for item in items:
                    yield item

    async def _items_at_stop(self, count: int) -> AsyncGenerator[StoredItem]:
        if self._is_on and self._may_have_items():
            await self._handed_over.wait()  # it writes the last items, and sends them to the database
            for item in await self.archiver.unsent_items(count):
                yield item

    def _may_have_items(self) -> bool:
        return self._archiver is not None or self._has_file()

    def _has_file(self) -> bool:
        """Whether the archive file exists. A node that never stored a task may have received one in a hand-over."""
        return self._folder is not None and (self._folder() / FILE).exists()

    def close(self) -> None:
        archiver, self._archiver = self._archiver, None
        if archiver is not None:
            archiver.close()
        super().close()

    # -- requests of members -----------------------------------------------------------------------------------------

    async def _reply(self, request: FindRequest, hidden: frozenset[str] = frozenset()) -> Reply:
        from gossamer.mesh.integrations.archive.history import Reply

        return await self.archiver.answer(request, hidden) if self._is_on else Reply(has_archive=False)

    async def _on_find(self, request: Request[bytes]) -> AsyncIterator[bytes]:
        from msgspec import msgpack

        from gossamer.mesh.integrations.archive.history import FindRequest
        from gossamer.mesh.integrations.archive.visibility import hidden_from

        wanted = msgpack.decode(request.body, type=FindRequest)
        reply = await self._reply(wanted, hidden_from(self.context, request.sender))
        for chunk in chunks(msgpack.encode(reply)):
            yield chunk

    async def _on_known(self, request: Request[list[str]]) -> dict[str, list[int]]:
        known = await self.archiver.local.known(request.body) if self._is_on else {}
        return {row_id: [*each] for row_id, each in known.items()}

    async def _on_stays(self, _: Request[None]) -> bool:
        return self._stays

    @property
    def _stays(self) -> bool:
        return self._is_on and not self._is_stopping and not self.context.peers[self.context.id].status

    async def _on_offer(self, request: Request[bytes]) -> bool:
        if self._stays:
            await self.archiver.transfer.take(request.sender, request.body)
        return self._stays  # if this node began to stop meanwhile, its own hand-over may have missed them

    async def _on_fetch(self, request: Request[list[str]]) -> AsyncIterator[bytes]:
        if self._is_on:
            async for chunk in self.archiver.transfer.send(request.sender, request.body):
                yield chunk

    async def _on_operations(self, request: Request[str]) -> int:
        from gossamer.mesh.integrations.archive.mirror import may_know, operations_of

        return operations_of(self.context, request.body) if may_know(self.context, request.sender, request.body) else 0
