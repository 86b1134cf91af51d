"""``A2AExecutorAgent``: runs an ``AgentExecutor`` of the A2A SDK on the mesh."""

import asyncio
from dataclasses import replace
from typing import Any

import msgspec
from a2a.helpers import get_message_text, new_message
from a2a.server.agent_execution import AgentExecutor, RequestContext
from a2a.server.context import ServerCallContext
from a2a.server.events import EventQueue
from a2a.types import (
    AgentSkill,
    CancelTaskRequest,
    Message,
    Role,
    SendMessageRequest,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatusUpdateEvent,
)

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.function_threads import HERE
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.tasks.execution.context import TaskContext, status_of
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.entries import Answered
from gossamer.mesh.extensions.tasks.journal.errors import Fatal
from gossamer.mesh.integrations.a2a.cards import own_card
from gossamer.mesh.integrations.a2a.parts import from_a2a, to_a2a
from gossamer.mesh.integrations.a2a.raw import ENVELOPE, Envelope, fragments, packed, read_envelope, unpacked
from gossamer.mesh.integrations.a2a.request_info import CallerUser
from gossamer.mesh.integrations.a2a.task_view import ASKING, ENDED, add_message, apply_event
from gossamer.mesh.integrations.gateway.base.external_functions import as_word
from gossamer.mesh.integrations.gateway.base.task_owners import origin_in
from gossamer.mesh.integrations.gateway.base.values import to_parts, with_parts
from gossamer.mesh.messaging.content.part import Part
from gossamer.transport.tasks import start_later

CANCEL_S = 4.0  # time for an executor's ``cancel``; a gateway waits a little longer for the end of the task

log = escaping_logger("gossamer.gateway")


class A2AExecutorAgent(Agent):
    """An agent that runs an A2A executor: ``node.add(A2AExecutorAgent(MyAgentExecutor(), card))``.

    Each skill of the card becomes a task. The executor runs as it did in its own server, and its events reach clients
    unchanged. If its node fails, another node with the same agent restarts the turn.

    These things differ from the SDK's server:

    - A restart removes the artifacts of the interrupted turn, and does not call ``cancel``.
    - Headers are stored with the task, so ``Authorization``, ``Proxy-Authorization`` and ``Cookie`` are left out. The
      caller's name is in ``call_context.user``.
    - If ``execute`` raises, the task fails. If it returns without a final state or a question, the task is completed.
    - If ``cancel`` raises or takes more than 4 s, this is logged, and the task is canceled all the same.
    - Members and MCP clients get the executor's message, else its artifacts, else its last status message.
    """

    def __init__(self, executor: AgentExecutor, card: Any, *, namespace: str = "default") -> None:
        super().__init__(as_word(card.name), namespace=namespace, type="a2a-executor")
        for skill in card.skills or [AgentSkill(id=card.name, description=card.description)]:
            self.task(as_word(skill.id), retries=0)(_function(executor, skill.description))
            made = self.tasks.pop()
            shown = {name: each for name, each in made.offer.arguments["properties"].items() if name != ENVELOPE}
            arguments = {**made.offer.arguments, "properties": shown}
            offer = msgspec.structs.replace(made.offer, arguments=arguments, card=own_card(card, skill))
            self.tasks.append(replace(made, offer=offer))


def _function(executor: AgentExecutor, description: str) -> Any:
    async def run(
        ctx: TaskContext, text: str = "", parts: list[Part] | None = None, context_id: str = "",
        a2a_message: bytes = b"", a2a_envelope: bytes = b"",
    ) -> Any:  # fmt: skip
        is_external = bool(a2a_message)  # else a member sent it
        given = [Part(text=text), *(parts or ())] if text or not parts else parts
        message = Message.FromString(a2a_message) if is_external else _user(given)
        queue = _Queue(ctx, context_id or ctx.id, is_plain=not a2a_envelope)
        await _Turns(executor, ctx, queue).run(message, read_envelope(a2a_envelope))
        if not is_external:
            return _result(queue)
        return None if queue.answer is None else packed(queue.answer)

    run.__doc__ = description
    return run


class _Turns:
    """One attempt of a task. A turn that ends with a question is saved in a checkpoint, so that it is not repeated."""

    def __init__(self, executor: AgentExecutor, ctx: TaskContext, queue: _Queue) -> None:
        self._executor, self._ctx, self._queue = executor, ctx, queue
        self._executing: asyncio.Task[None] | None = None

    async def run(self, message: Any, envelope: Envelope) -> None:
        """Run turns until the executor has ended the task."""
        try:
            await self._turns(message, envelope)
        except asyncio.CancelledError:
            if status_of(self._ctx).request.do == "cancel":  # else the task only moves to another node
                await self._cancel()
            raise
        finally:
            if self._executing is not None and self._executing.cancel():
                await asyncio.wait([self._executing])

    async def _turns(self, message: Any, envelope: Envelope) -> None:
        ctx, queue, turn = self._ctx, self._queue, 1
        if ctx.restored is None:
            await self._execute(message, envelope)
        else:
            turn, saved = ctx.restored
            queue.current, queue.has_task = Task.FromString(saved), True
        while queue.answer is None and queue.asks:
            await ctx.checkpoint([turn, queue.current.SerializeToString()])
            asked = TaskStatusUpdateEvent(
                task_id=ctx.id, context_id=queue.current.context_id, status=queue.current.status
            )
            name = f"turn {turn}"
            answer = await ctx.ask(get_message_text(asked.status.message) or "?", packed(asked), name=name)
            turn += 1
            if (message := unpacked(answer)) is None:
                entry = status_of(ctx).outcomes[name].entry
                answer = with_parts(answer, isinstance(entry, Answered) and entry.is_parts)
                await self._execute(_user(to_parts(answer)), Envelope())
            else:
                await self._execute(message, read_envelope(answer.get(ENVELOPE)))
        state = queue.current.status.state
        if queue.answer is None and state in ENDED and state != TaskState.TASK_STATE_COMPLETED:
            raise Fatal(get_message_text(queue.current.status.message) or TaskState.Name(state))

    async def _execute(self, message: Any, envelope: Envelope) -> None:
        """Run one turn in its own asyncio task, so that it continues while the executor's ``cancel`` is called."""
        request = SendMessageRequest.FromString(envelope.request)
        request.message.CopyFrom(message)
        context = self._context(request, envelope)
        self._queue.begin_turn(request.message)
        self._executing = start_later(self._executor.execute(context, self._queue), f"executor of {self._ctx.id}")
        await asyncio.shield(self._executing)

    async def _cancel(self) -> None:
        try:
            async with asyncio.timeout(CANCEL_S):
                task = TasksExtension.of(HERE.get()).engine.task(self._ctx.id)
                await task.refresh()
                envelope = read_envelope(task.notes.get(ENVELOPE))
                request = CancelTaskRequest.FromString(envelope.request)
                request.id = task.id
                await self._executor.cancel(self._context(request, envelope), self._queue)
        except Exception:  # the task is canceled all the same
            log.warning("the executor of the task %s failed to cancel it", self._ctx.id, exc_info=True)

    def _context(self, request: Any, envelope: Envelope) -> Any:
        call = ServerCallContext(
            state={"headers": {}, **envelope.state}, tenant=envelope.tenant,
            requested_extensions={*envelope.extensions},
        )  # fmt: skip
        if (origin := origin_in(status_of(self._ctx).task.about)) is not None and not origin.is_anonymous:
            call.user = CallerUser(Caller(origin.caller, origin.namespace))
        current = self._queue.current
        task = Task.FromString(current.SerializeToString()) if self._queue.has_task else None
        return RequestContext(call, request, current.id, current.context_id, task)


class _Queue(EventQueue):
    """Forwards an executor's events to all watchers of the task.

    ``is_plain``: the task has no envelope, since a member has submitted it, or it is of format 2. Its events then have
    no whole task, and no question before the end of a turn.
    """

    def __init__(self, ctx: TaskContext, context_id: str, *, is_plain: bool) -> None:
        self._ctx, self._is_plain = ctx, is_plain
        self.current, self.has_task = Task(id=ctx.id, context_id=context_id), False
        self.answer: Any = None  # a message instead of a task
        self._old_status = Task().status  # with which the turn began
        self._is_status_old = self._ends_with_task = False

    @property
    def asks(self) -> bool:
        """Whether this turn has asked something. The question that it began with has its answer."""
        return self.current.status.state in ASKING and (not self._is_status_old or self._ends_with_task)

    def begin_turn(self, message: Any) -> None:
        self._is_status_old, self._ends_with_task = True, False
        self._old_status.CopyFrom(self.current.status)
        add_message(self.current, message)

    async def enqueue_event(self, event: Any) -> None:
        if self.current.status.state in ENDED:
            return  # as in the SDK's server
        if isinstance(event, Message):
            self.answer = event
        elif isinstance(event, Task) and (self.has_task or self._is_plain):
            for each in self._new_updates(event):
                await self.enqueue_event(each)
        else:
            apply_event(self.current, event)
            self.has_task = True
            self._is_status_old &= isinstance(event, TaskArtifactUpdateEvent)
            if not (self._is_plain and isinstance(event, TaskStatusUpdateEvent) and event.status.state in ASKING):
                for each in fragments(event):
                    self._ctx.emit(each)
        self._ends_with_task = isinstance(event, Task) and event.status.state in ASKING

    def _new_updates(self, task: Any) -> list[Any]:
        """Return the updates for what is new in ``task``. Many executors send the task again in each turn."""
        news = [TaskArtifactUpdateEvent(artifact=each) for each in task.artifacts if each not in self.current.artifacts]
        is_old = self.has_task and (
            task.status == self._old_status or task.status.state == TaskState.TASK_STATE_SUBMITTED
        )
        return news if is_old else [*news, TaskStatusUpdateEvent(status=task.status)]


def _result(queue: _Queue) -> Any:
    """The result for a caller without A2A: the message, the artifacts or the last status, as text, data or parts."""
    task = queue.current
    if queue.answer is None and task.artifacts:
        pieces = [[*map(from_a2a, each.parts)] for each in task.artifacts]  # the parts of one are its chunks
    else:
        pieces = [[from_a2a(each)] for each in (queue.answer or task.status.message).parts]
    parts = [part for each in pieces for part in each]
    if any(each.filename for each in parts):
        return parts
    if all(each.text is not None for each in parts):
        return "\n".join("".join(part.text or "" for part in each) for each in pieces) if parts else None
    return parts[0].data if len(parts) == 1 and parts[0].data is not None else parts


def _user(parts: list[Part]) -> Any:
    return new_message([to_a2a(each) for each in parts], role=Role.ROLE_USER)
