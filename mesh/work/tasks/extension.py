"""The extension for tasks. It joins agents, records and blobs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from mesh.base.errors import Closed
from mesh.core.extension import Context, Extension
from mesh.messaging.content.received import Request
from mesh.storage.records.extension import RecordsExtension
from mesh.work.agents.extension import AgentsExtension
from mesh.work.tasks.scheduling.metrics import TaskMetrics

if TYPE_CHECKING:
    from mesh.work.agents.runner import Runner
    from mesh.work.tasks.engine import Engine

IMPORT_ASK = "mesh/records"  # see ``importer``
IMPORT_STORE = "mesh.records"


class TasksExtension(Extension):
    """Creates the engine when this node first submits, runs or keeps a task."""

    control = ("mesh.work.tasks.control", "mesh.work.tasks.client_requests")

    def __init__(self) -> None:
        self._engine: Engine | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        context.extension(RecordsExtension).on_change = self._on_task
        if context.namespace is None:
            context.extension(RecordsExtension).has_old = self._has_pending_import
            context.serve(IMPORT_ASK, self._on_import_request)
            self._metrics = TaskMetrics(context.metrics, self._engines)
            self._runners: dict[Runner, None] = {}
            AgentsExtension.of(context.node).task_runner = self
            context.on_rights.add(self._on_rights)
            if context.guard is not None:
                context.guard.on_shut_out.add(self._on_rights)
        if context.guard is not None:
            from mesh.work.tasks.journal.wire import FORWARD

            context.serve(FORWARD, self._on_forward)

    def start(self) -> None:
        if not self.context.store(IMPORT_STORE).is_empty:
            _ = self.engine.store.importer

    def _has_pending_import(self) -> bool:
        return self._engine is not None and self._engine.store.has_pending_import

    async def _on_import_request(self, request: Request[bytes]) -> bytes:
        with suppress(Closed):
            return await self.engine.store.importer.answer(request)
        return b""  # this node stops, as the asker sees soon

    async def _on_forward(self, request: Request[AsyncIterator[bytes]]) -> list[Any]:
        from mesh.work.tasks.store.forwarding import answer

        return await answer(self.context, self.engine, request.sender, request.body)

    def _engines(self) -> list[Engine]:
        private = self._context.private.values() if self._context else ()
        extensions = self, *(each.extension(TasksExtension) for each in private)
        return [each._engine for each in extensions if each._engine is not None]

    def add(self, runner: Runner) -> None:
        """See ``TaskRunner``."""
        context, namespace = self.context, runner.agent.namespace
        if runner.agent.tasks:
            self._runners[runner] = None
        if context.guard is not None and context.guard.is_out:  # the members continue its tasks
            for each in self._engines():
                each.remove(namespace)
            return
        if not context.is_private(namespace):
            self.engine.add(runner)
            return
        self.engine.remove(namespace)
        if (inside := context.private.get(namespace)) is not None and inside.may_write(context.id):
            _engine_of(inside).add(runner)

    def release(self) -> None:
        """See ``TaskRunner``."""
        for each in self._engines():
            each.drain()

    def _on_rights(self) -> None:
        for each in [*self._runners]:
            self.add(each)

    @property
    def engine(self) -> Engine:
        """Raises ``Closed``."""
        if self._engine is None:
            from mesh.work.tasks.engine import Engine

            context, node = self.context, self.context.node
            directory, records = AgentsExtension.of(node).host.directory, context.extension(RecordsExtension).records
            metrics = TasksExtension.of(node)._metrics
            self._engine = Engine(node, context, records, directory, metrics, _engine_of)
        return self._engine

    def _on_task(self, key: str) -> None:
        """This node keeps a task: it may have to find an agent for it."""
        if self._engine is None:
            with suppress(Closed):
                _ = self.engine

    async def drain(self, grace_s: float) -> None:
        if self._engine is not None:
            self.context.announce("stopping")
            until = self.context.clock() + grace_s
            await self._engine.stop(grace_s)
            await AgentsExtension.of(self.context.node).host.calls.finish(until - self.context.clock())

    def close(self) -> None:
        engine, self._engine, self._runners = self._engine, None, {}
        if engine is not None:
            engine.close()
        super().close()


def _engine_of(context: Context) -> Engine:
    return context.extension(TasksExtension).engine
