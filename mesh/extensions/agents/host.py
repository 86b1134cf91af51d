"""Runs the agents of one node, and sends its calls: the implementation of ``node.add`` and ``node.call``."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, Protocol

import msgspec
from msgspec.structs import replace

from gossamer.crdt.core.value import VALUE_BYTES_MAX
from gossamer.mesh.base.dangers import Danger
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.extension import Context
from gossamer.mesh.extensions.agents.agent import Agent, Function
from gossamer.mesh.extensions.agents.call import Observers
from gossamer.mesh.extensions.agents.caller import Caller
from gossamer.mesh.extensions.agents.directory import Directory
from gossamer.mesh.extensions.agents.errors import NotPrivate
from gossamer.mesh.extensions.agents.metrics import AgentMetrics
from gossamer.mesh.extensions.agents.open_calls import OpenCalls
from gossamer.mesh.extensions.agents.records import check_listable
from gossamer.mesh.extensions.agents.rights import PROVIDE
from gossamer.mesh.extensions.agents.runner import Runner
from gossamer.mesh.extensions.agents.wire import DRAIN, LOAD, handler_name
from gossamer.mesh.messaging.content.received import Request
from gossamer.mesh.trust.policy import Need

DRAIN_S = 86_400.0  # in effect no limit: the caller decides how long to wait
RESERVE_BYTES = 32 << 10  # space in a node's directory record that imported tools leave free for later agents


class TaskRunner(Protocol):
    """Runs the tasks of agents."""

    def add(self, runner: Runner) -> None:
        """Run the tasks of this agent. Another call adds those that it has got since."""

    def release(self) -> None:
        """Let other nodes continue the tasks that run here."""


class Host:
    """The agents of one node, created at first use. ``tasks`` runs their tasks, if that extension is installed."""

    def __init__(
        self, context: Context, tasks: TaskRunner | None, metrics: AgentMetrics, on_answered: Observers
    ) -> None:
        self._context, self._on_answered = context, on_answered
        self._node = context.node
        self._task_runner, self._metrics = tasks, metrics
        self.directory = Directory(context)
        self.calls = OpenCalls(context)
        self.caller = Caller(context, self.directory, metrics)
        self.folder_version = ""
        self.is_outdated = False
        self.runners: dict[Agent, Runner] = {}
        self._handlers: dict[Agent, list[Callable[..., Any]]] = {}
        context.serve(DRAIN, self._drain, timeout=DRAIN_S)
        context.serve(LOAD, self._load)
        self._tasks = [context.spawn(self.directory.prune(), "agents tidy")]
        self._loop, self._variables = asyncio._get_running_loop(), copy_context()

    def add(self, agent: Agent) -> None:
        """Start ``agent`` on this node, and publish it in the directory."""
        if agent in self.runners:
            return
        self._context.rights.require(PROVIDE)
        self._context.rights.require(Need("namespace", agent.namespace))
        if any((each.namespace, each.name) == (agent.namespace, agent.name) for each in self.runners):
            raise ValueError(f"this node already has an agent {agent.name!r} in the namespace {agent.namespace!r}")
        if agent.private and not self._context.rights.is_private(agent.namespace):
            raise NotPrivate(agent.namespace)
        check_listable(agent.entry(), [each.entry() for each in self.runners])
        runner = self.runners[agent] = Runner(
            self._context, agent, self.publish, self.directory.on_node, self.calls, self._on_answered
        )
        self._serve(agent)
        self._tasks.append(self._context.spawn(runner.run(), f"agent {agent.name}"))
        self.publish()

    def remove(self, agent: Agent) -> None:
        """Take an agent without tasks and loops out of the node and the directory. Calls that are running finish."""
        for handler in self._handlers.pop(agent, ()):
            self._node.off(handler)
        del self.runners[agent]
        with suppress(MeshError):  # writing to disk failed: its callers get `NoHandler`, and ask another provider
            self.publish()

    def refresh(self, agent: Agent) -> None:
        """Serve and publish what was decorated after ``add``. Any thread may call this."""

        def apply() -> None:
            if self._tasks and agent in self.runners:
                self._serve(agent)
                self.publish()

        if self._loop is None or asyncio._get_running_loop() is self._loop:
            apply()
        else:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(apply, context=self._variables)

    def update(self, agent: Agent, functions: dict[str, Function], problem: str) -> None:
        """Replace the functions and the problem of a running agent. Calls that are running finish."""
        agent.problem = problem
        if functions is not agent.functions:
            agent.functions = functions
            self._serve(agent)
        self.publish()

    def _serve(self, agent: Agent) -> None:
        """Let the node run the agent's tasks, and answer requests for its functions but no longer for former ones."""
        for handler in self._handlers.pop(agent, ()):
            self._node.off(handler)
        runner, named = self.runners[agent], partial(handler_name, agent.namespace, agent.name)
        metrics_of = partial(self._metrics.functions.of, agent.namespace, agent.name)
        self._handlers[agent] = [
            self._node.on(named(each.name), timeout=each.timeout)(runner.handler(each, metrics_of(each.name)))
            for each in agent.functions.values()
        ]
        if self._task_runner is not None:
            self._task_runner.add(runner)

    def bytes_free(self, agent: Agent) -> int:
        """Return how much of this node's record in the directory the capabilities of ``agent`` may take."""
        others = [runner.entry() for each, runner in self.runners.items() if each is not agent]
        return VALUE_BYTES_MAX - RESERVE_BYTES - len(msgspec.msgpack.encode(others))

    def publish(self) -> None:
        entries = [
            replace(runner.entry(), folder_version=self.folder_version, is_outdated=self.is_outdated)
            for runner in self.runners.values()
        ]
        self.directory.publish(entries)
        for each in self.runners.values():
            each.offer_slots()  # it may have become ready

    async def _drain(self, request: Request[bool]) -> bool:
        """Refuse new calls and answer when the running ones have ended, or accept calls again."""
        context = self._context
        caller = context.members.name_of(request.sender) if request.caller is None else request.caller.name
        event = "member.drained" if request.body else "member.resumed"
        context.dangers.begin(Danger(event, {"name": context.node.name, "caller": caller}))
        if request.body:
            if self._task_runner is not None:
                self._task_runner.release()
            await asyncio.gather(*(each.drain() for each in self.runners.values()))
        else:
            for each in self.runners.values():
                each.resume()
        return bool(self.runners)

    async def _load(self, request: Request[None]) -> dict[str, tuple[int, int]]:
        seen = [
            each for each in self.runners.values() if self._context.rights.may_see(each.agent.namespace, request.sender)
        ]
        return {name: load for each in seen for name, load in each.load()}

    def close(self) -> None:
        """Stop the agents, and remove them from the directory."""
        for each in self._tasks:
            each.cancel()
        self._tasks = []
        for runner in self.runners.values():
            runner.rate_limits.close()
        self.directory.close()
        with suppress(MeshError):  # the disk fails; the others ignore the agents of a member that has left
            self.directory.publish([])
