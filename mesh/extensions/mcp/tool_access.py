"""Extends ``MeshAccess`` for the MCP server, which also addresses single agents and reads a task's full questions."""

from __future__ import annotations

from copy import copy
from typing import Any, NamedTuple, Protocol, Self

import msgspec

from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.gateway.base.mesh_access import MeshAccess, NodeAccess, Offer
from gossamer.mesh.extensions.gateway.base.shown_questions import note_question, was_shown
from gossamer.mesh.extensions.gateway.base.task_owners import origin_in
from gossamer.mesh.extensions.gateway.base.values import with_parts


class Question(NamedTuple):
    """A task's question. ``data`` has its parts as ``Part``. ``schema`` is that of an answer, or None."""

    name: str
    text: str
    data: Any
    schema: Any


class TaskInfo(NamedTuple):
    """A task's status. ``agent`` is "" if any may run it. ``questions`` are the unanswered ones, the oldest first."""

    name: str
    agent: str
    questions: list[Question]
    form_key: str = ""  # as in ``Origin``


class ToolAccess(MeshAccess, Protocol):
    """One client's access to the mesh."""

    def for_agent(self, agent: str) -> Self:
        """The same access, in which only the agents of this name answer; "" for all."""

    async def info(self, id: str) -> TaskInfo:
        """Return a task as it is now. Raises an error if this client may not see it."""

    async def note_shown(self, id: str, question: str) -> None:
        """Record that the client receives this question of a task."""

    async def was_shown(self, id: str, question: str) -> bool:
        """Whether the client may have received this question, or cannot mean another one."""


class NodeToolAccess(NodeAccess):
    """Implements ``ToolAccess`` with a node in this process."""

    def for_agent(self, agent: str) -> Self:
        narrowed = copy(self)
        narrowed.scope = msgspec.structs.replace(self.scope, agent=agent)
        return narrowed

    async def submit(self, offer: Offer, arguments: Any) -> str:
        form_key = AgentsExtension.of(self._node).context.entropy(16).hex()
        return (await self.create(offer, arguments, form_key=form_key)).id

    async def info(self, id: str) -> TaskInfo:
        status = (await self.task(id)).known
        asked = [
            Question(each.name, each.text or each.name, with_parts(each.data, each.is_parts), each.returns)
            for each in status.open_questions
        ]
        origin = origin_in(status.task.about)
        return TaskInfo(status.task.name, status.task.agent or "", asked, origin.form_key if origin else "")

    async def note_shown(self, id: str, question: str) -> None:
        await note_question(await self.task(id), question)

    async def was_shown(self, id: str, question: str) -> bool:
        task = await self.task(id)
        return was_shown(task, question)
