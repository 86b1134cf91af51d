"""Extends ``MeshAccess`` for the MCP server, which also addresses single agents and reads a task's full questions."""

from copy import copy
from hashlib import sha256
from typing import Any, NamedTuple, Protocol, Self

import msgspec

from gossamer.crdt.typed.schema_reader import Schema
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.tasks.control import unanswered_questions
from gossamer.mesh.extensions.tasks.journal.errors import KeyTaken
from gossamer.mesh.integrations.gateway.base.mesh_access import MeshAccess, NodeAccess, Offer
from gossamer.mesh.integrations.gateway.base.task_owners import origin_in
from gossamer.mesh.integrations.gateway.base.values import is_raw, with_parts


class Question(NamedTuple):
    """A task's question. ``data`` has its parts as ``Part``. ``schema`` is that of an answer, or None.

    ``refusals`` counts the answers that the task's own validators have refused, and ``refusal`` is the last reason.
    ``is_implied``: an answer need not name it; see ``implied_question``.
    """

    name: str
    text: str
    data: Any
    schema: Any
    refusals: int = 0
    refusal: str = ""
    is_implied: bool = False

    @classmethod
    def read(cls, fields: dict[str, Any]) -> Question:
        """Read an item of ``unanswered_questions``."""
        data = with_parts(fields["data"], fields["is_parts"])
        return cls(**{name: fields[name] for name in cls._fields} | {"data": data})

    @property
    def is_bare(self) -> bool:
        """Whether it has only its text. The data of an ``AgentExecutor``'s question is for A2A."""
        return self.data is None or is_raw(self.data)


class TaskInfo(NamedTuple):
    """A task's status. ``agent`` is "" if any may run it. ``state`` shows an end only once a majority has it.

    ``unanswered`` are the questions that take an answer. ``asking`` names those that the task waits for now, the oldest
    first. It waits for none while it moves to another node.
    """

    name: str
    agent: str
    state: str
    text: str
    submitted_ms: int
    updated_ms: int
    unanswered: list[Question]
    asking: list[str]
    form_key: str = ""  # as in ``Origin``

    @property
    def questions(self) -> list[Question]:
        """The questions that ``asking`` names."""
        by_name = {question.name: question for question in self.unanswered}
        return [by_name[name] for name in self.asking if name in by_name]


class ToolAccess(MeshAccess, Protocol):
    """One client's access to the mesh."""

    def for_agent(self, agent: str) -> Self:
        """The same access, in which only the agents of this name answer; "" for all."""

    async def submit(self, offer: Offer, arguments: Any, key: str | None = None) -> str:
        """Submit a task, and return its id. ``key`` is as for ``Node.submit``, but applies to this client alone."""

    async def info(self, id: str) -> TaskInfo:
        """Return a task as it is now. Raises an error if this client may not see it."""


class NodeToolAccess(NodeAccess):
    """Implements ``ToolAccess`` with a node in this process."""

    def for_agent(self, agent: str) -> Self:
        narrowed = copy(self)
        narrowed.scope = msgspec.structs.replace(self.scope, agent=agent)
        return narrowed

    async def submit(self, offer: Offer, arguments: Any, key: str | None = None) -> str:
        form_key = AgentsExtension.of(self._node).context.entropy(16).hex()
        if key is None:
            return (await self.create(offer, arguments, form_key=form_key)).id
        # The hash keeps the keys of this caller apart from those of other callers, and of the mesh's own programs.
        own_key = "mcp-" + sha256(ascii((self.scope.caller, self.scope.is_known, key)).encode()).hexdigest()
        try:
            return (await self.create(offer, arguments, key=own_key, form_key=form_key)).id
        except KeyTaken as taken:
            raise KeyTaken(key, taken.task, "other arguments or another agent") from None

    async def info(self, id: str) -> TaskInfo:
        status = (await self.task(id)).known
        origin = origin_in(status.task.about)
        return TaskInfo(
            name=status.task.name,
            agent=status.task.agent or "",
            state=status.state,
            text=status.text,
            submitted_ms=status.task.at_ms,
            updated_ms=status.ended_ms or max((line.at_ms or 0) + (line.duration_ms or 0) for line in status.timeline),
            unanswered=[*map(Question.read, unanswered_questions(status))],
            asking=[asked.name for asked in status.open_questions],
            form_key=origin.form_key if origin else "",
        )


async def result_schema(access: ToolAccess, task: TaskInfo) -> Schema:
    """The schema of a task's result. It is empty if no agent offers the task now."""
    offer = (await access.for_agent(task.agent).offers()).get(task.name)
    return offer.result if offer and offer.is_task else {}
