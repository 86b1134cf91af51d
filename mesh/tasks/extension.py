"""The extension for tasks. It joins agents, records and blobs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from mesh.agents.extension import AgentsExtension
from mesh.base.errors import Closed
from mesh.core.extension import Context, Extension
from mesh.keepers.extension import KeepersExtension
from mesh.messaging.content.received import Request
from mesh.records.extension import RecordsExtension
from mesh.tasks.metrics import TaskMetrics

if TYPE_CHECKING:
    from mesh.tasks.engine import Engine


class TasksExtension(Extension):
    """Creates the engine when this node first submits, runs or keeps a task."""

    control = ("mesh.tasks.control", "mesh.tasks.client_requests")

    def __init__(self) -> None:
        self._engine: Engine | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        self._metrics = TaskMetrics(context.metrics, lambda: self._engine)
        KeepersExtension.of(context.node).on_task = self._on_old_task
        RecordsExtension.of(context.node).on_change = self._on_task
        AgentsExtension.of(context.node).task_runner = lambda: self.engine
        if context.guard is not None:
            from mesh.tasks.wire import FORWARD

            context.serve(FORWARD, self._on_forward)

    async def _on_forward(self, request: Request[AsyncIterator[bytes]]) -> list[Any]:
        from mesh.tasks.forwarding import answer

        return await answer(self.context, self.engine, request.sender, request.body)

    @property
    def engine(self) -> Engine:
        """Raises ``Closed``."""
        if self._engine is None:
            from mesh.tasks.engine import Engine

            context, node = self.context, self.context.node
            directory, records = AgentsExtension.of(node).host.directory, RecordsExtension.of(node).records
            self._engine = Engine(
                node, context, records, directory, lambda: KeepersExtension.of(node).shards.records, self._metrics
            )
        return self._engine

    def _on_task(self, key: str) -> None:
        """This node keeps a task: it may have to find an agent for it."""
        if self._engine is None:
            with suppress(Closed):
                _ = self.engine

    def _on_old_task(self) -> None:
        """The same for a task in a record of format 2."""
        with suppress(Closed):
            self.engine.assigner.watch_old(self.engine.store.old())

    async def drain(self, grace_s: float) -> None:
        if self._engine is not None:
            self.context.announce("stopping")
            until = self.context.clock() + grace_s
            await self._engine.stop(grace_s)
            await AgentsExtension.of(self.context.node).host.calls.finish(until - self.context.clock())

    def close(self) -> None:
        engine, self._engine = self._engine, None
        if engine is not None:
            engine.close()
        super().close()
