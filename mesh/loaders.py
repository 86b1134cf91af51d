"""Loads tasks and consensus when they are first needed: by a call, a request of another member, or stored data.

A program that only shares state imports no module of them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import cached_property
from typing import TYPE_CHECKING, Any

from mesh.core.extension import Context, Extension
from mesh.extensions.agents.extension import AgentsExtension
from mesh.extensions.consensus.base.names import NOTES, REQUESTS, SPACE, TABLE, USED_STORE
from mesh.extensions.records.extension import RecordsExtension
from mesh.extensions.records.task_names import FORWARD, IMPORT_ASK, IMPORT_STORE
from mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from mesh.core.node import CoreNode
    from mesh.extensions.agents.runner import Runner
    from mesh.extensions.consensus.extension import ConsensusExtension
    from mesh.extensions.tasks.extension import TasksExtension


class TasksLoader(Extension):
    """Passes on what agents, records and other members ask of ``TasksExtension``."""

    _loads = "mesh.extensions.tasks.extension"
    control = (
        "mesh.extensions.tasks.control",
        "mesh.extensions.tasks.client_requests",
        "mesh.extensions.tasks.schedule_requests",
    )
    is_idle = True
    _node: CoreNode

    @cached_property
    def tasks(self) -> TasksExtension:
        from mesh.extensions.tasks.extension import TasksExtension

        return TasksExtension.of(self._node)

    def open(self, context: Context) -> None:
        super().open(context)
        self._node = context.node
        records = context.extension(RecordsExtension)
        records.on_change = lambda key: self.tasks.on_task(key)
        records.has_old = lambda: self.tasks.has_pending_import()
        context.extension(AgentsExtension).task_runner = self
        context.metrics.defer(lambda: self.tasks)
        context.serve(IMPORT_ASK, self._on_import_request)
        if context.guard is not None:
            context.serve(FORWARD, self._on_forward)

    def start(self) -> None:
        # Tasks of an earlier release must continue even if this program never uses tasks itself.
        if not self.context.store(IMPORT_STORE).is_empty:
            _ = self.tasks.engine.store.importer

    def add(self, runner: Runner) -> None:
        self.tasks.add(runner)

    def release(self) -> None:
        self.tasks.release()

    async def _on_import_request(self, request: Request[bytes]) -> bytes:
        return await self.tasks.on_import_request(request)

    async def _on_forward(self, request: Request[AsyncIterator[bytes]]) -> list[Any]:
        return await self.tasks.on_forward(request)


class ConsensusLoader(Extension):
    """Passes on what other members ask of ``ConsensusExtension``, and starts a voter that has a log."""

    _loads = "mesh.extensions.consensus.extension"
    control = ("mesh.extensions.consensus.voter_requests", "mesh.extensions.consensus.control")
    is_idle = True
    _node: CoreNode

    @cached_property
    def consensus(self) -> ConsensusExtension:
        from mesh.extensions.consensus.extension import ConsensusExtension

        return ConsensusExtension.of(self._node)

    def open(self, context: Context) -> None:
        super().open(context)
        self._node = context.node
        context.metrics.defer(lambda: self.consensus)
        context.dangers.voter_groups = lambda: self.consensus.voter_groups() if context.has_space(SPACE) else []
        context.listen(NOTES, lambda sender, body: self.consensus.on_note(sender, body))
        context.serve(REQUESTS, self._on_request)
        context.serve(USED_STORE, self._used_store)

    def start(self) -> None:
        table = self.context.table(TABLE)
        if table.get(b"h") is not None or table.get(b"o") is not None or table.is_damaged:
            _ = self.consensus.group

    async def _used_store(self, request: Request[None]) -> str | None:
        return await self.consensus.used_store()

    async def _on_request(self, request: Request[bytes]) -> bytes:
        return await self.consensus.on_request(request)
