"""Calls agents through the control socket of a running node, for gateways in another process."""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing
from copy import copy
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

import msgspec

from gossamer.mesh.control.machine.async_client import AsyncClient
from gossamer.mesh.extensions.agents.records import Capability
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.integrations.gateway.base.mesh_access import CALL_S, Described, Event, Offer, all_offers
from gossamer.mesh.integrations.mcp.tool_access import Question, TaskInfo


class ControlAccess:
    """Implements ``ToolAccess`` over the control socket. Each request uses its own connection."""

    def __init__(self, data: Path, namespace: str = "default", agent: str = "") -> None:
        client = AsyncClient(data)
        self._ask = client.ask
        self._stream = client.stream
        self._namespace = namespace
        self._agent = agent

    def for_agent(self, agent: str) -> Self:
        narrowed = copy(self)
        narrowed._agent = agent
        return narrowed

    async def offers(self) -> dict[str, Offer]:
        found = await self._ask("agents", namespace=self._namespace)
        named = [each for each in found if self._agent in ("", each["name"])]
        internal = {task["name"] for agent in named for task in agent.get("task_versions", ()) if task.get("internal")}
        active = [each for each in named if not each["stale"] and each["state"] == "active"]
        ready = {each["name"] for each in active if each["ready"]}
        agents = [each for each in active if each["ready"] or each["name"] not in ready]  # as in ``NodeAccess``
        return all_offers(_described(agents, "capabilities"), _described(agents, "tasks"), internal)

    async def call(self, offer: Offer, arguments: Any) -> Marked:
        fields = {"capability": offer.name, "timeout": CALL_S, **self._fields(offer, arguments)}
        return Marked(*await self._ask("call", form="marked", **fields))

    async def stream(self, offer: Offer, arguments: Any) -> AsyncGenerator[Marked]:
        fields = {"capability": offer.name, **self._fields(offer, arguments)}
        async with aclosing(self._stream("call-stream", form="marked", **fields)) as items:
            async for item in items:
                yield Marked(*item)

    async def submit(self, offer: Offer, arguments: Any, key: str | None = None) -> str:
        return str((await self._ask("task-submit", name=offer.name, key=key, **self._fields(offer, arguments)))["id"])

    def _fields(self, offer: Offer, arguments: Any) -> dict[str, Any]:
        where = {"namespace": self._namespace, "agent": self._agent or None}
        return {"arguments": arguments, "version": offer.only_version, **where}

    async def events(self, id: str, after: int = 0) -> AsyncGenerator[Event]:
        async with aclosing(self._stream("task-watch", id=id, after=after)) as events:
            async for event in events:
                yield SimpleNamespace(**event)

    async def info(self, id: str) -> TaskInfo:
        task = await self._ask("task-show", id=id, unanswered=True)
        if task["namespace"] != self._namespace:
            raise UnknownTask(id)
        return TaskInfo(
            name=task["name"],
            agent=task["agent"] or "",
            state="running" if task["provisional"] else task["state"],
            text=task["text"],
            submitted_ms=task["submitted_ms"],
            updated_ms=task["ended_ms"] or task["began_ms"] or task["submitted_ms"],
            unanswered=[*map(Question.read, task["unanswered"])],
            asking=[question["name"] for question in task["questions"]],
        )

    async def questions(self, id: str) -> list[str]:
        return [each.name for each in (await self.info(id)).questions]

    async def answer(self, id: str, value: Any, question: str | None = None) -> None:
        await self._ask("task-answer", id=id, value=value, question=question)

    async def cancel(self, id: str) -> None:
        await self.info(id)  # refuses a task of another namespace
        await self._ask("task-wish", id=id, want="cancel")

    def changes(self) -> AsyncIterator[Any]:
        return self._stream("watch-agents")


def _described(agents: list[dict[str, Any]], what: str) -> Iterator[Described]:
    return (
        (agent["name"], tuple(agent["tags"]), msgspec.convert({"name": name, **each}, Capability))
        for agent in agents
        for name, each in agent[what].items()
    )
