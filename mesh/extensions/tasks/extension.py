"""The extension that adds durable tasks to a node. It builds on the agents, records and blobs extensions."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.errors import Closed
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.records.extension import RecordsExtension
from gossamer.mesh.extensions.records.task_names import FORWARD
from gossamer.mesh.extensions.tasks.gauges import declare_gauges
from gossamer.mesh.extensions.tasks.scheduling.metrics import TaskMetrics
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.runner import Runner
    from gossamer.mesh.extensions.tasks.engine import Engine
    from gossamer.transport.identity import NodeId


class TasksExtension(Extension):
    """Creates the engine when this node first submits, runs or keeps a task.

    Each private namespace has an instance of its own. The public one holds the metrics and the agents of all, and
    gets its requests from ``loader.py``.
    """

    def __init__(self) -> None:
        self._engine: Engine | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        if context.namespace is None:
            self._metrics = TaskMetrics(context.metrics)
            declare_gauges(context.metrics, self._engines)
            self._runners: dict[Runner, None] = {}
            context.rights.on_change.add(self._on_rights)
            if context.rights.guard is not None:
                context.rights.guard.on_presumed_revoked.add(self._on_rights)
        else:
            context.extension(RecordsExtension).user = self
            context.serve(FORWARD, self.on_forward)

    def has_pending_import(self) -> bool:
        return self._engine is not None and self._engine.store.has_pending_import

    def runs_tasks(self, member: NodeId) -> bool:
        return self._engine is not None and self._engine.runs_tasks(member)

    async def on_import_request(self, request: Request[bytes]) -> bytes:
        with suppress(Closed):
            return await self.engine.store.importer.answer(request)
        return b""  # this node stops, as the asker sees soon

    async def on_forward(self, request: Request[AsyncIterator[bytes]]) -> list[Any]:
        from gossamer.mesh.extensions.tasks.store.forwarding import answer

        return await answer(self.context, self.engine.store, self.engine.create, request)

    def _engines(self) -> list[Engine]:
        """Return the engines that exist: the public one, and those of private namespaces."""
        private_contexts = self._context.private.values() if self._context else ()
        extensions = [self, *(context.extension(TasksExtension) for context in private_contexts)]
        return [extension._engine for extension in extensions if extension._engine is not None]

    def add(self, runner: Runner) -> None:
        """Run the tasks of an agent in the engine of its namespace, as far as this node has the right to."""
        context = self.context
        namespace = runner.agent.namespace
        if runner.agent.tasks:
            self._runners[runner] = None
        if context.rights.guard is not None and context.rights.guard.is_out:
            # The members continue the tasks of a revoked node. It would run further steps beside the next owner.
            for engine in self._engines():
                engine.remove(namespace)
            return
        if not context.rights.is_private(namespace):
            self.engine.add(runner)
            return
        # The namespace may have been public until now. Its tasks must write no more to records that all can read.
        self.engine.remove(namespace)
        private = context.private.get(namespace)
        if private is not None and private.rights.may_write(context.id):
            _engine_of(private).add(runner)

    def release(self) -> None:
        """Let other nodes continue the tasks that run here."""
        for engine in self._engines():
            engine.worker.drain()

    def _on_rights(self) -> None:
        """Decide anew for each agent whether its tasks run here, and in which engine."""
        for runner in [*self._runners]:
            self.add(runner)

    @property
    def engine(self) -> Engine:
        """The engine, which is imported and created at first use. Raises ``Closed``."""
        if self._engine is None:
            from gossamer.mesh.extensions.tasks.engine import Engine

            context = self.context
            node = context.node
            directory = AgentsExtension.of(node).host.directory
            records = context.extension(RecordsExtension).records
            metrics = TasksExtension.of(node)._metrics
            self._engine = Engine(node, context, records, directory, metrics, _engine_of)
        return self._engine

    def on_first_record(self) -> None:
        """Start the engine on a node that keeps a task. It may be the coordinator, which has to find an agent."""
        with suppress(Closed):
            _ = self.engine

    async def drain(self, grace_s: float) -> None:
        if self._engine is None:
            return
        deadline = self.context.clock() + grace_s
        await self._engine.finish_undos(grace_s)
        # The other members then choose other nodes for new work during the grace period.
        self.context.members.announce("stopping")
        await self._engine.stop(deadline - self.context.clock())
        # Running calls get the rest of that period. If they were cut off, their callers would get ``AnswerLost``.
        calls = AgentsExtension.of(self.context.node).host.calls
        await calls.finish(deadline - self.context.clock())

    def close(self) -> None:
        engine = self._engine
        self._engine = None
        self._runners = {}
        if engine is not None:
            engine.close()
        super().close()


def _engine_of(context: Context) -> Engine:
    return context.extension(TasksExtension).engine
