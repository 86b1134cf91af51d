"""Loads tasks when they are first needed: by a call, a request of another member, or stored data.

A program that only shares state imports no other module of them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.restore_extension import RestoreExtension
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.records.task_names import FORWARD, IMPORT_ASK, IMPORT_STORE, RESTORED_AT, SCHEDULES
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.core.node import CoreNode
    from gossamer.mesh.extensions.agents.runner import Runner
    from gossamer.mesh.extensions.tasks.extension import TasksExtension
    from gossamer.transport.identity import NodeId


class TasksLoader(Extension):
    """Passes on what agents, records and other members ask of ``TasksExtension``."""

    _loads = "gossamer.mesh.extensions.tasks.extension"
    control = (
        "gossamer.mesh.extensions.tasks.control",
        "gossamer.mesh.extensions.tasks.client_requests",
        "gossamer.mesh.extensions.tasks.schedule_requests",
        "gossamer.mesh.extensions.tasks.page_requests",
    )
    is_idle = True
    _node: CoreNode

    @cached_property
    def tasks(self) -> TasksExtension:
        from gossamer.mesh.extensions.tasks.extension import TasksExtension

        return TasksExtension.of(self._node)

    def open(self, context: Context) -> None:
        super().open(context)
        self._node = context.node
        context.extension(RecordsExtension).user = self
        context.extension(AgentsExtension).task_runner = self
        RestoreExtension.of(context.node).on_restored.append(self._notify_schedules)
        context.metrics.defer(lambda: self.tasks)
        context.serve(IMPORT_ASK, self._on_import_request)
        if context.rights.guard is not None:
            context.serve(FORWARD, self._on_forward)

    def start(self) -> None:
        # Tasks of format 2 must continue even if this program never uses tasks itself.
        if not self.context.store(IMPORT_STORE).is_empty:
            _ = self.tasks.engine.store.importer

    def add(self, runner: Runner) -> None:
        self.tasks.add(runner)

    def release(self) -> None:
        self.tasks.release()

    def on_first_record(self) -> None:
        self.tasks.on_first_record()

    def has_pending_import(self) -> bool:
        return self.tasks.has_pending_import()

    def runs_tasks(self, member: NodeId) -> bool:
        return self.tasks.runs_tasks(member)

    def _notify_schedules(self, at_ms: int) -> None:
        """The nodes that submit scheduled tasks need not be the restored ones."""
        for context in (self.context, *self.context.private.values()):
            if context.has_space(SCHEDULES):
                with suppress(MeshError):
                    context.space(SCHEDULES).register(RESTORED_AT).set(at_ms)

    async def _on_import_request(self, request: Request[bytes]) -> bytes:
        return await self.tasks.on_import_request(request)

    async def _on_forward(self, request: Request[AsyncIterator[bytes]]) -> list[Any]:
        return await self.tasks.on_forward(request)
