"""The access of ``gossamer mcp`` to the mesh."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from copy import copy
from typing import Any, Self

from mesh.cli.node_access import ControlAccess
from mesh.cli.task_details import open_questions
from mesh.gateway.mcp.tool_access import Question, TaskInfo
from mesh.tasks.errors import UnknownTask

_WITH_AGENT = {"call": "call", "call-stream": "call-stream", "task-submit": "task-submit-2"}


class ControlToolAccess(ControlAccess):
    """Implements ``ToolAccess`` over the control socket."""

    _agent = ""

    def for_agent(self, agent: str) -> Self:
        narrowed = copy(self)
        narrowed._agent = agent
        return narrowed

    async def info(self, id: str) -> TaskInfo:
        task = await self._ask("task-show", id=id)
        if task["namespace"] != self._namespace:
            raise UnknownTask(id)
        asked = [
            Question(each["name"], each.get("text", each["name"]), each["data"], each.get("schema"))
            for each in open_questions(task)
        ]
        return TaskInfo(task["name"], task.get("agent") or "", asked)

    async def _ask(self, do: str, **fields: Any) -> Any:
        found = await super()._ask(do, **fields)
        return [each for each in found if each["name"] == self._agent] if do == "agents" and self._agent else found

    def _answers(self, do: str, fields: dict[str, Any]) -> AsyncGenerator[Any, None]:
        if self._agent and do in _WITH_AGENT:
            do, fields = _WITH_AGENT[do], {**fields, "agent": self._agent}
        return super()._answers(do, fields)
