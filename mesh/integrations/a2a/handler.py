"""Handles the requests of A2A clients. Any node gives the same answers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from typing import TYPE_CHECKING, Any

from a2a.server.request_handlers.request_handler import RequestHandler, validate_request_params
from a2a.types import Message, Role, Task
from a2a.utils.errors import InternalError, InvalidParamsError, UnsupportedOperationError
from a2a.utils.task import apply_history_length, validate_history_length

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.conversation import Conversation
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.integrations.a2a.conversations import Conversations
from gossamer.mesh.integrations.a2a.listing import listed
from gossamer.mesh.integrations.a2a.parts import to_a2a
from gossamer.mesh.integrations.a2a.push_targets import PushTargets
from gossamer.mesh.integrations.a2a.questions import is_open, note_shown
from gossamer.mesh.integrations.a2a.request_info import RequestInfo, arguments_for, info_of, takes_messages, wanted
from gossamer.mesh.integrations.a2a.streams import PREFIX, StreamsExtension
from gossamer.mesh.integrations.a2a.task_view import CONTROL, View
from gossamer.mesh.integrations.a2a.tasks import Tasks, a2a_errors, snapshot
from gossamer.mesh.integrations.gateway.base.mesh_access import Offer
from gossamer.mesh.integrations.gateway.base.stopping import Stopped, Stopping
from gossamer.mesh.integrations.gateway.base.values import parts_in, to_reply, with_parts
from gossamer.mesh.integrations.gateway.http.outbound import NotAllowed, Outbound
from gossamer.mesh.messaging.content.part import Part

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle

TASK = "gossamer.task"  # in the state of a request: the id of its durable task, once that is known


class Handler(RequestHandler):
    """Handles requests for all agents of the mesh. ``card`` returns the card that a caller may see."""

    def __init__(
        self,
        node: CoreNode,
        tasks: Tasks,
        targets: PushTargets,
        outbound: Outbound,
        card: Callable[[RequestInfo], Awaitable[Any]],
    ) -> None:
        self._node = node
        self._card = card
        self._tasks = tasks
        self._targets = targets
        self._outbound = outbound
        self._conversations: dict[str | None, Conversations] = {}  # separate for each private namespace
        self.stopping = Stopping()

    @property
    def _streams(self) -> StreamsExtension:
        return StreamsExtension.of(self._node)

    # -- stopping ----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def _until_stopped(self, context: Any) -> AsyncIterator[None]:
        """If the gateway stops during the block, raise an error with the client's next step.

        It also raises one if the caller was removed from its private namespace meanwhile.
        """
        try:
            async with self.stopping.limit():
                yield
        except Stopped as stopped:
            if (id := context.state.get(TASK)) is None:
                raise InternalError(stopped.of_call, data={"cause": "GATEWAY_STOPPED"}) from None
            text = f"{stopped}. The task {id} was not canceled: get it or subscribe to it, at any gateway"
            raise InternalError(text, data={"cause": "GATEWAY_STOPPED", "taskId": id}) from None
        with a2a_errors():
            info_of(context).access.require_inside()

    async def _each_until_stopped(self, context: Any, events: AsyncGenerator[Any]) -> AsyncGenerator[Any]:
        async with aclosing(events):
            while True:
                async with self._until_stopped(context):
                    event = await anext(events, None)
                if event is None:
                    return
                yield event

    # -- messages ----------------------------------------------------------------------------------------------------

    @validate_request_params
    async def on_message_send(self, params: Any, context: Any) -> Any:
        """Answer when the task has ended or asks a question, or with ``return_immediately`` when it exists."""
        async with self._until_stopped(context):
            offer = await self._wanted(params, context)
            config = params.configuration
            if offer is not None and not offer.is_task:
                return await self._call(offer, params, context)
            async with aclosing(self._send(offer, params, context)) as events:
                async for task, view, _ in events:  # noqa: B007 - the last ones are needed
                    if config.return_immediately or (view.has_executor_event and view.is_asking):
                        break
        return view.message or apply_history_length(snapshot(view, task), config)

    @validate_request_params
    async def on_message_send_stream(self, params: Any, context: Any) -> AsyncGenerator[Any]:
        async with aclosing(self._each_until_stopped(context, self._stream(params, context))) as events:
            async for event in events:
                yield event

    async def _stream(self, params: Any, context: Any) -> AsyncGenerator[Any]:
        offer = await self._wanted(params, context)
        if offer is None or offer.is_task:
            async with aclosing(self._send(offer, params, context)) as sent:
                async for _, view, updates in sent:
                    if view.message is not None:
                        yield view.message
                        return
                    for each in updates:
                        yield apply_history_length(each, params.configuration) if isinstance(each, Task) else each
        elif offer.streams:
            access = info_of(context).access
            context_id = _context_id(params, context)
            arguments = arguments_for(offer, params, context, context_id)
            with a2a_errors():
                access.authorized("capability", offer.name)  # a refusal has its status only before the stream begins
            items = self._items(offer, arguments, context, context_id)
            async with aclosing(self._streams.run(access.scope, context_id, items, offer.result)) as events:
                async for event in events:
                    yield event
        else:
            yield await self._call(offer, params, context)

    async def _wanted(self, params: Any, context: Any) -> Offer | None:
        """Return the skill that a message calls, or None if the message is for an existing task."""
        validate_history_length(params.configuration)
        return None if params.message.task_id else await wanted(info_of(context), params)

    async def _call(self, offer: Offer, params: Any, context: Any) -> Any:
        """Return the message with the result of a capability. A repeated message gets the same id."""
        info = info_of(context)
        context_id = _context_id(params, context)
        arguments = arguments_for(offer, params, context, context_id)
        with a2a_errors():
            if offer.streams:
                async with aclosing(self._items(offer, arguments, context, context_id)) as items:
                    parts = _joined([with_parts(*item, offer.result) async for item in items])
            else:
                async with self._turn(offer, context, context_id) as conversation:
                    answer = await info.access.call(offer, arguments, conversation)
                parts = to_reply(with_parts(*answer, offer.result))
        return Message(
            message_id=info.name_for("answer", params.message.message_id), context_id=context_id, role=Role.ROLE_AGENT,
            parts=[to_a2a(each) for each in parts],
        )  # fmt: skip

    async def _items(self, offer: Offer, arguments: Any, context: Any, context_id: str) -> AsyncGenerator[Marked]:
        """Yield the items of a capability. They end when the conversation has what the turn saves."""
        async with (
            self._turn(offer, context, context_id) as conversation,
            aclosing(info_of(context).access.stream(offer, arguments, conversation)) as items,
        ):
            async for item in items:
                yield item

    def _turn(self, offer: Offer, context: Any, context_id: str) -> AbstractAsyncContextManager[Conversation]:
        info = info_of(context)
        inside = AgentsExtension.of(self._node).context.within(info.access.scope.namespace)
        if inside.namespace not in self._conversations:
            self._conversations[inside.namespace] = Conversations(inside)
        conversations = self._conversations[inside.namespace]
        return conversations.turn(conversations.id_of(info, context_id), offer, info.access)

    async def _send(
        self, offer: Offer | None, params: Any, context: Any
    ) -> AsyncGenerator[tuple[TaskHandle, View, list[Any]]]:
        """Send a message to a new or existing task. Yield the task, then its updates until it ends or asks."""
        info = info_of(context)
        config = params.configuration
        target = config.task_push_notification_config if config.HasField("task_push_notification_config") else None
        if offer is None:
            task = await self._named(context, params.message.task_id)
            before = task.known.seq
            await self._check_target(context, task.id, target)
            begins = await self._tasks.deliver(task, params, context)
            after = None if begins is None else before
        else:
            before = 0
            after = None
            context_id = _context_id(params, context)
            arguments = arguments_for(offer, params, context, context_id)
            await self._check_target(context, "", target)
            task = await self._tasks.submit(info, offer, arguments, params.message, context_id)
            context.state[TASK] = task.id
            begins = _has_executor_begun if takes_messages(offer) else None
        if target is not None:
            self._targets.put(info.caller.namespace, task.id, target, before, is_legacy=info.is_legacy)
        control = CONTROL in context.requested_extensions
        async with aclosing(self._tasks.events(task, control=control, after=after, begins=begins)) as events:
            async for view, updates in events:
                if after is not None and updates and isinstance(updates[0], Task):
                    updates[0].ClearField("artifacts")  # the caller has them from the earlier turns
                is_last = is_open(task, view)
                await note_shown(task, view)
                yield task, view, updates
                if is_last:
                    return

    # -- tasks -------------------------------------------------------------------------------------------------------

    async def _named(self, context: Any, id: str) -> TaskHandle:
        """Return the durable task that a request names."""
        if id.startswith(PREFIX):
            await self._streams.task(info_of(context).access.scope, id)
            raise UnsupportedOperationError(
                f"the task {id} is the stream of a capability: it can only be read, subscribed to or canceled"
            )
        task = await self._tasks.named(info_of(context), id)
        context.state[TASK] = task.id
        return task

    @validate_request_params
    async def on_get_task(self, params: Any, context: Any) -> Any:
        validate_history_length(params)
        if params.id.startswith(PREFIX):
            return await self._streams.task(info_of(context).access.scope, params.id)
        task = await self._named(context, params.id)
        view = await self._tasks.now(task, control=CONTROL in context.requested_extensions)
        await note_shown(task, view)
        return apply_history_length(snapshot(view, task), params)

    @validate_request_params
    async def on_list_tasks(self, params: Any, context: Any) -> Any:
        return await listed(self._tasks, info_of(context), params)

    @validate_request_params
    async def on_cancel_task(self, params: Any, context: Any) -> Any:
        if params.id.startswith(PREFIX):
            return await self._streams.task(info_of(context).access.scope, params.id, cancel=True)
        return await self._tasks.cancel(params, context)

    @validate_request_params
    async def on_subscribe_to_task(self, params: Any, context: Any) -> AsyncGenerator[Any]:
        """Yield the current task, then its updates until it ends.

        With the extension and a ``seq`` in the header ``Last-Event-ID``, start from the task as it was at that event.
        This also works for a task that has ended, but not for the stream of a capability.
        """
        if params.id.startswith(PREFIX):
            streamed = self._streams.follow(info_of(context).access.scope, params.id)
            async with aclosing(self._each_until_stopped(context, streamed)) as events:
                async for event in events:
                    yield event
            return
        task = await self._named(context, params.id)
        control = CONTROL in context.requested_extensions
        last = context.state["headers"].get("last-event-id", "") if control else ""
        after = int(last) if last.isdecimal() else None
        is_first = True
        followed = self._tasks.events(task, control=control, after=after)
        async with aclosing(self._each_until_stopped(context, followed)) as events:
            async for view, updates in events:
                if is_first and view.is_over and after is None:
                    raise UnsupportedOperationError(f"the task {task.id} has ended: read it with GetTask")
                is_first = False
                await note_shown(task, view)
                for each in updates:
                    yield each

    # -- push targets ------------------------------------------------------------------------------------------------

    @validate_request_params
    async def on_create_task_push_notification_config(self, params: Any, context: Any) -> Any:
        task = await self._named(context, params.task_id)
        await self._check_target(context, task.id, params)
        info = info_of(context)
        return self._targets.put(info.caller.namespace, task.id, params, task.known.seq, is_legacy=info.is_legacy)

    @validate_request_params
    async def on_get_task_push_notification_config(self, params: Any, context: Any) -> Any:
        return self._targets.get((await self._named(context, params.task_id)).id, params.id)

    @validate_request_params
    async def on_list_task_push_notification_configs(self, params: Any, context: Any) -> Any:
        task = await self._named(context, params.task_id)
        return self._targets.page(task.id, params.page_size, params.page_token)

    @validate_request_params
    async def on_delete_task_push_notification_config(self, params: Any, context: Any) -> None:
        self._targets.remove((await self._named(context, params.task_id)).id, params.id)

    async def _check_target(self, context: Any, task_id: str, config: Any) -> None:
        """Refuse a push target before anything else has happened."""
        if config is not None:
            namespace = info_of(context).caller.namespace
            if AgentsExtension.of(self._node).context.rights.is_private(namespace):
                raise InvalidParamsError(
                    "a task in a private namespace cannot have push targets: subscribe to it instead"
                )
            try:
                await self._outbound.check(config.url)
            except NotAllowed as wrong:
                raise InvalidParamsError(f"invalid push target: {wrong}") from None
            self._targets.check(namespace, task_id, config)

    async def on_get_extended_agent_card(self, params: Any, context: Any) -> Any:
        if not (info := info_of(context)).is_known:
            raise UnsupportedOperationError("this gateway has no extended card: its public card lists all skills")
        return await self._card(info)


def _context_id(params: Any, context: Any) -> str:
    return str(params.message.context_id) or info_of(context).name_for("context", params.message.message_id)


def _has_executor_begun(view: View) -> bool:
    """Whether an executor has sent an event. Its first may be a message, and then the client must see no task."""
    return view.has_executor_event or view.is_asking


def _joined(items: list[Any]) -> list[Part]:
    """Return the items of a stream as one message: one text, its parts, or a list as data."""
    if all(isinstance(each, str) for each in items):
        return [Part(text="".join(items))]
    if any(map(parts_in, items)):
        return [part for each in items for part in to_reply(each)]
    return [Part(data=items)]
