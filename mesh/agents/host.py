"""Runs the agents of one node, and sends its calls: the implementation of ``node.add`` and ``node.call``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from mesh import Node, Request
from mesh.agents.agent import Agent
from mesh.agents.caller import Caller
from mesh.agents.directory import SPACE, Directory
from mesh.agents.runner import Runner
from mesh.agents.tasks.tasks import Tasks
from mesh.agents.wire import DRAIN, LOAD, handler_name
from mesh.keepers.base import Records

DRAIN_S = 86_400.0  # as long as whoever asked waits

Spawn = Callable[[Coroutine[Any, Any, None], str], Any]


class Host:
    """Made when a node first has to do with agents. ``spawn`` runs a task beside the others and returns its handle."""

    def __init__(
        self, node: Node, spawn: Spawn, rng: Random, clock: Callable[[], float],
        now_ms: Callable[[], int], records: Records,
    ) -> None:  # fmt: skip
        self._node, self._spawn = node, spawn
        self.directory = Directory(node.id, node.space(SPACE), node.members, clock)
        self.caller = Caller(node, self.directory, rng, clock)
        self.tasks = Tasks(node, records, self.directory, rng, now_ms, clock, spawn)
        self.runners: dict[Agent, Runner] = {}
        node.observe(self.directory.on_fact)
        node.on(DRAIN, timeout=DRAIN_S)(self._drain)
        node.on(LOAD)(self._load)
        self._tasks = [spawn(self.directory.follow(), "agents"), spawn(self.directory.tidy(), "agents tidy")]

    def add(self, agent: Agent) -> None:
        """Start ``agent`` here, and tell the others."""
        if agent in self.runners:
            return
        if any((each.namespace, each.name) == (agent.namespace, agent.name) for each in self.runners):
            raise ValueError(f"this node has an agent {agent.name!r} in the namespace {agent.namespace!r} already")
        runner = self.runners[agent] = Runner(self._node, agent, self.publish, self.directory.on_node)
        for each in agent.functions.values():
            name = handler_name(agent.namespace, agent.name, each.name)
            self._node.on(name, timeout=each.timeout)(runner.handler(each))
        self.tasks.add(runner)
        self._tasks.append(self._spawn(runner.run(), f"agent {agent.name}"))
        self.publish()

    def publish(self) -> None:
        """Tell the others what is offered here."""
        self.directory.publish([each.entry() for each in self.runners.values()])

    async def _drain(self, request: Request[bool]) -> bool:
        """Take no further calls, and answer when those under way have ended; or take calls again."""
        if request.body:
            self.tasks.worker.drain()
            await asyncio.gather(*(each.drain() for each in self.runners.values()))
        else:
            for each in self.runners.values():
                each.resume()
        return bool(self.runners)

    async def _load(self, _: Request[None]) -> dict[str, tuple[int, int]]:
        return {name: load for each in self.runners.values() for name, load in each.load()}

    def close(self) -> None:
        """The node ends: so do its agents, and the others are told."""
        self.tasks.close()
        for each in self._tasks:
            each.cancel()
        self.directory.publish([])
