"""``A2AExecutorAgent``: runs an ``AgentExecutor`` of the A2A SDK on the mesh."""

from __future__ import annotations

import asyncio
from typing import Any

from a2a.helpers import get_message_text, new_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.context import ServerCallContext
from a2a.server.events import EventQueue
from a2a.server.tasks.task_manager import append_artifact_to_task
from a2a.types import (
    Message,
    Role,
    SendMessageRequest,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatusUpdateEvent,
)

from mesh.agents.agent import Agent
from mesh.gateway.a2a.parts import to_a2a
from mesh.gateway.a2a.raw import fragments, packed, unpacked
from mesh.gateway.a2a.task_view import ASKING, ENDED
from mesh.gateway.base.external_functions import as_word
from mesh.gateway.base.values import to_parts
from mesh.messaging.content.part import Part
from mesh.tasks.context import TaskContext
from mesh.tasks.errors import Fatal

CANCEL_S = 2.0  # time for an executor to clean up


class A2AExecutorAgent(Agent):
    """An agent that runs an A2A executor: ``node.add(A2AExecutorAgent(MyAgentExecutor(), card))``.

    Each skill of the card becomes a task. The executor runs as it did in its own server, and its events reach clients
    unchanged. If its node fails, another node with the same agent restarts the turn.
    """

    def __init__(self, executor: AgentExecutor, card: Any, *, namespace: str = "default") -> None:
        super().__init__(as_word(card.name), namespace=namespace, type="a2a-executor")
        self._executor = executor
        for id, text in [(each.id, each.description) for each in card.skills] or [(card.name, card.description)]:
            self.task(as_word(id), retries=0)(self._function(text))

    def _function(self, text: str) -> Any:
        async def run(
            ctx: TaskContext, text: str = "", parts: list[Part] | None = None, context_id: str = "",
            a2a_message: bytes = b"",
        ) -> Any:  # fmt: skip
            is_external = bool(a2a_message)  # else a member sent it
            message = Message.FromString(a2a_message) if is_external else _user(parts or [Part(text=text)])
            return await self._run(ctx, message, context_id or ctx.id)

        run.__doc__ = text
        return run

    async def _run(self, ctx: TaskContext, message: Any, context_id: str) -> Any:
        """Run turns until the executor has ended the task."""
        queue, turn = _Queue(ctx, context_id), 0
        while True:
            turn += 1
            request = SendMessageRequest()
            request.message.CopyFrom(message)
            context = RequestContext(
                ServerCallContext(), request, ctx.id, context_id, queue.current if turn > 1 else None
            )
            try:
                await self._executor.execute(context, queue)
            except asyncio.CancelledError:
                async with asyncio.timeout(CANCEL_S):
                    await self._executor.cancel(context, queue)
                raise
            if queue.answer is not None:
                return packed(queue.answer)
            state = queue.current.status.state
            if state in ENDED:
                if state != TaskState.TASK_STATE_COMPLETED:
                    raise Fatal(get_message_text(queue.current.status.message) or TaskState.Name(state))
                return None
            if state not in ASKING:
                return None  # it reported no final state
            asked = TaskStatusUpdateEvent(task_id=ctx.id, context_id=context_id, status=queue.current.status)
            answer = await ctx.ask(get_message_text(asked.status.message) or "?", packed(asked), name=f"turn {turn}")
            message = unpacked(answer) or _user(to_parts(answer))


class _Queue(EventQueue):
    """Forwards an executor's events to all watchers of the task."""

    def __init__(self, ctx: TaskContext, context_id: str) -> None:
        self._ctx = ctx
        self.current = Task(id=ctx.id, context_id=context_id)
        self.answer: Any = None  # a message instead of a task

    async def enqueue_event(self, event: Any) -> None:
        match event:
            case Message():
                self.answer = event
            case Task():
                self.current.history.extend(event.history)
                for artifact in event.artifacts:
                    await self.enqueue_event(TaskArtifactUpdateEvent(artifact=artifact))
                await self.enqueue_event(TaskStatusUpdateEvent(status=event.status))
            case TaskArtifactUpdateEvent():
                append_artifact_to_task(self.current, event)
                self._emit(event)
            case TaskStatusUpdateEvent():
                self.current.status.CopyFrom(event.status)
                if event.status.state not in ASKING:  # a question is asked only when the turn has ended
                    self._emit(event)

    def _emit(self, event: Any) -> None:
        for each in fragments(event):
            self._ctx.emit(each)


def _user(parts: list[Part]) -> Any:
    return new_message([to_a2a(each) for each in parts], role=Role.ROLE_USER)
