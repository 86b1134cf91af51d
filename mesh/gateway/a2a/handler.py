"""Handles the requests of A2A clients. Any node gives the same answers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any

from a2a.server.request_handlers.request_handler import RequestHandler, validate_request_params
from a2a.types import (
    Artifact,
    ListTaskPushNotificationConfigsResponse,
    Message,
    Role,
    Task,
    TaskArtifactUpdateEvent,
    TaskState,
    TaskStatusUpdateEvent,
)
from a2a.utils.errors import (
    ExtendedAgentCardNotConfiguredError,
    InternalError,
    InvalidParamsError,
    UnsupportedOperationError,
)
from a2a.utils.task import apply_history_length, validate_history_length

from mesh.agents.errors import NoProvider
from mesh.base.errors import BodyInvalid, MeshError
from mesh.core.node import CoreNode
from mesh.gateway.a2a.conversations import Conversations
from mesh.gateway.a2a.listing import listed
from mesh.gateway.a2a.parts import from_a2a, to_a2a
from mesh.gateway.a2a.push_targets import PushTargets
from mesh.gateway.a2a.request_info import RequestInfo, arguments_for, takes_messages, wanted
from mesh.gateway.a2a.task_view import CONTROL, OUTPUT, View, status
from mesh.gateway.a2a.tasks import Tasks, snapshot
from mesh.gateway.base.mesh_access import NodeAccess, Offer
from mesh.gateway.base.values import to_parts
from mesh.gateway.http.outbound import NotAllowed, Outbound


class Handler(RequestHandler):
    """Handles requests for all agents of the mesh.

    ``context.state["info"]`` has the caller and the addressed agent. ``card`` returns the card that a caller may see.
    """

    def __init__(
        self,
        node: CoreNode,
        tasks: Tasks,
        targets: PushTargets,
        outbound: Outbound,
        card: Callable[[RequestInfo], Awaitable[Any]],
    ) -> None:
        self._node, self._card = node, card
        self._tasks, self._targets, self._outbound = tasks, targets, outbound
        self._conversations = Conversations(node)

    # -- messages ----------------------------------------------------------------------------------------------------

    @validate_request_params
    async def on_message_send(self, params: Any, context: Any) -> Any:
        """Answer when the task has ended or asks a question, or at once with ``return_immediately``."""
        info: RequestInfo = context.state["info"]
        offer = await self._wanted(info, params)
        if offer is None or offer.is_task:
            config = params.configuration
            validate_history_length(config)
            async with aclosing(self._send(info, offer, params, context)) as events:
                async for task, view, _ in events:  # noqa: B007 - the last ones are needed
                    if config.return_immediately:
                        break
                return view.message or apply_history_length(snapshot(view, task), config)
        context_id, arguments = self._read(info, offer, params.message)
        access = NodeAccess(self._node, info.caller.namespace)
        try:
            if offer.streams:
                async with aclosing(access.stream(offer.name, arguments)) as items:
                    value: Any = _joined([item async for item in items])
            else:
                conversation = self._conversations.get(info.name_for("talk", context_id))
                before = conversation.saved
                value = await access.call(offer.name, arguments, conversation)
                await self._conversations.keep(conversation, before)
        except MeshError as failed:
            raise _a2a_error(failed) from failed
        return _reply(info, params.message, context_id, value)

    @validate_request_params
    async def on_message_send_stream(self, params: Any, context: Any) -> AsyncGenerator[Any, None]:
        info: RequestInfo = context.state["info"]
        offer = await self._wanted(info, params)
        if offer is None or offer.is_task:
            async with aclosing(self._send(info, offer, params, context)) as sent:
                async for _, view, event in sent:
                    if view.message is not None:
                        yield view.message
                        return
                    yield event
        elif offer.streams:
            context_id, arguments = self._read(info, offer, params.message)
            async with aclosing(self._stream(info, offer, arguments, params.message, context_id)) as events:
                async for event in events:
                    yield event
        else:
            yield await self.on_message_send(params, context)

    async def _wanted(self, info: RequestInfo, params: Any) -> Offer | None:
        """Return the skill that a message calls, or None if the message is for an existing task."""
        return None if params.message.task_id else await wanted(info, self._node, params)

    def _read(self, info: RequestInfo, offer: Offer, message: Any) -> tuple[str, dict[str, Any]]:
        context_id = message.context_id or info.name_for("context", message.message_id)
        return context_id, arguments_for(offer, message, [from_a2a(each) for each in message.parts], context_id)

    async def _send(
        self, info: RequestInfo, offer: Offer | None, params: Any, context: Any
    ) -> AsyncGenerator[tuple[Any, View, Any], None]:
        """Send a message to a new or existing task, and yield its updates until it ends or asks a question.

        The current task is yielded first, unless the message continues a task that its caller already knows.
        """
        message = params.message
        held: list[Any] | None = None
        is_new = True
        if offer is None:
            task, origin = await self._tasks.named(info, message.task_id)
            before = task.known.seq
            if await self._tasks.deliver(info, task, origin, message):
                before += 1  # its question is answered, even if the task has not seen that yet
                is_new = False
        else:
            context_id, arguments = self._read(info, offer, message)
            task, origin = await self._tasks.submit(info, offer, arguments, message, context_id)
            if params.configuration.HasField("task_push_notification_config"):
                await self._push_to(params.configuration.task_push_notification_config, task.id, 0)
            before = 0
            if takes_messages(offer) and not params.configuration.return_immediately:
                held = []
        control = CONTROL in context.requested_extensions
        following = self._tasks.follow(task, origin, control=control, least=before, is_new=is_new)
        async with aclosing(following) as events:
            async for view, event in events:
                if held is not None and not view.has_executor_event and not view.is_over:
                    held.append(event)  # an executor may answer with a message: then there never was a task
                    continue
                for each in held or () if view.message is None else ():
                    yield task, view, each
                held = None
                is_open = any(each.name == view.question for each in task.known.open_questions)
                if view.is_asking and not is_open and not is_new and isinstance(event, TaskStatusUpdateEvent):
                    continue  # an event from before the answer
                yield task, view, event
                if view.is_asking and is_open:
                    return

    async def _stream(
        self, info: RequestInfo, offer: Offer, arguments: dict[str, Any], message: Any, context_id: str
    ) -> AsyncGenerator[Any, None]:
        """Yield the items of a function as the artifact of a task that lasts as long as the stream."""
        ids = {"task_id": info.name_for("stream", message.message_id), "context_id": context_id}
        items = NodeAccess(self._node, info.caller.namespace).stream(offer.name, arguments)
        async with aclosing(items):
            yield Task(id=ids["task_id"], context_id=context_id, status=status(TaskState.TASK_STATE_WORKING))
            count = 0
            try:
                async for item in items:
                    artifact = Artifact(artifact_id=OUTPUT, parts=[to_a2a(each) for each in to_parts(item)])
                    yield TaskArtifactUpdateEvent(artifact=artifact, append=count > 0, **ids)
                    count += 1
            except MeshError as failed:
                ended = status(TaskState.TASK_STATE_FAILED, _reply(info, message, context_id, str(failed)))
            else:
                ended = status(TaskState.TASK_STATE_COMPLETED)
            yield TaskStatusUpdateEvent(status=ended, **ids)

    # -- tasks -------------------------------------------------------------------------------------------------------

    @validate_request_params
    async def on_get_task(self, params: Any, context: Any) -> Any:
        validate_history_length(params)
        task, origin = await self._tasks.named(context.state["info"], params.id)
        found = await self._tasks.now(task, origin, control=CONTROL in context.requested_extensions)
        return apply_history_length(found, params)

    @validate_request_params
    async def on_list_tasks(self, params: Any, context: Any) -> Any:
        return await listed(self._node, self._tasks, context.state["info"], params)

    @validate_request_params
    async def on_cancel_task(self, params: Any, context: Any) -> Any:
        return await self._tasks.cancel(context.state["info"], params.id)

    @validate_request_params
    async def on_subscribe_to_task(self, params: Any, context: Any) -> AsyncGenerator[Any, None]:
        """Yield the current task, then its updates until it ends.

        With the extension and a ``seq`` in the header ``Last-Event-ID``, start from the task as it was at that event.
        This also works for a task that has ended.
        """
        task, origin = await self._tasks.named(context.state["info"], params.id)
        control = CONTROL in context.requested_extensions
        last = context.state["headers"].get("last-event-id", "") if control else ""
        after = int(last) if last.isdecimal() else None
        if task.known.is_over and after is None:
            raise UnsupportedOperationError(f"the task {task.id} has ended: get it instead")
        async with aclosing(self._tasks.follow(task, origin, control=control, after=after)) as events:
            async for _, event in events:
                yield event

    # -- push targets ------------------------------------------------------------------------------------------------

    @validate_request_params
    async def on_create_task_push_notification_config(self, params: Any, context: Any) -> Any:
        task, _ = await self._tasks.named(context.state["info"], params.task_id)
        return await self._push_to(params, task.id, task.known.seq)

    @validate_request_params
    async def on_get_task_push_notification_config(self, params: Any, context: Any) -> Any:
        task, _ = await self._tasks.named(context.state["info"], params.task_id)
        return self._targets.get(task.id, params.id)

    @validate_request_params
    async def on_list_task_push_notification_configs(self, params: Any, context: Any) -> Any:
        task, _ = await self._tasks.named(context.state["info"], params.task_id)
        return ListTaskPushNotificationConfigsResponse(configs=[each for each, _ in self._targets.of(task.id).values()])

    @validate_request_params
    async def on_delete_task_push_notification_config(self, params: Any, context: Any) -> None:
        task, _ = await self._tasks.named(context.state["info"], params.task_id)
        self._targets.remove(task.id, params.id)

    async def _push_to(self, config: Any, id: str, seq: int) -> Any:
        try:
            await self._outbound.check(config.url)
        except NotAllowed as wrong:
            raise InvalidParamsError(f"no push goes there: {wrong}") from None
        return self._targets.put(id, config, seq)

    async def on_get_extended_agent_card(self, params: Any, context: Any) -> Any:
        info: RequestInfo = context.state["info"]
        if not info.is_known:
            raise ExtendedAgentCardNotConfiguredError
        return await self._card(info)


def _joined(items: list[Any]) -> Any:
    return "".join(items) if all(isinstance(each, str) for each in items) else items


def _reply(info: RequestInfo, message: Any, context_id: str, value: Any) -> Any:
    """Return the answer to a message. A repeated message gets the same id."""
    return Message(
        message_id=info.name_for("answer", message.message_id), context_id=context_id, role=Role.ROLE_AGENT,
        parts=[to_a2a(each) for each in to_parts(value)],
    )  # fmt: skip


def _a2a_error(failed: MeshError) -> Exception:
    """Convert an error of the mesh to an A2A error."""
    if isinstance(failed, BodyInvalid | NoProvider):
        return InvalidParamsError(str(failed))
    return InternalError(str(failed))
