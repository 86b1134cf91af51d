"""Serves the capabilities of the mesh as MCP tools."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, aclosing, asynccontextmanager, suppress
from typing import Any, cast

import mcp_types as types
from mcp import MCPError
from mcp.server.lowlevel import NotificationOptions, Server
from mcp.server.stdio import stdio_server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged
from mcp.server.transport_security import TransportSecuritySettings

from gossamer.mesh.base.errors import BodyInvalid
from gossamer.mesh.base.version import own_version
from gossamer.mesh.control.errors import Refused
from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.extensions.agents.large_values import check_bytes, pack
from gossamer.mesh.extensions.http.request_checks import CALLER, App
from gossamer.mesh.integrations.gateway.base.mesh_access import Offer
from gossamer.mesh.integrations.gateway.base.stopping import Stopped, Stopping
from gossamer.mesh.integrations.gateway.base.values import check_size, with_parts
from gossamer.mesh.integrations.gateway.http.endpoint import Endpoint
from gossamer.mesh.integrations.gateway.http.request_spans import tool_span
from gossamer.mesh.integrations.gateway.http.retry_after import limit_data
from gossamer.mesh.integrations.gateway.http.server import beside
from gossamer.mesh.integrations.mcp.cancels import CallTable, OpenCall
from gossamer.mesh.integrations.mcp.content import (
    HINTS,
    as_progress,
    check_fields,
    failure,
    from_arguments,
    input_schema,
    output_schema,
    reason,
    to_result,
    with_parsed_json,
)
from gossamer.mesh.integrations.mcp.names import Target, ToolNames
from gossamer.mesh.integrations.mcp.progress import Progress
from gossamer.mesh.integrations.mcp.sessions import OpenCalls, Sessions
from gossamer.mesh.integrations.mcp.task_tools import Result, TaskCall, answer_tool
from gossamer.mesh.integrations.mcp.tasks_extension import TaskMethods, require_extension
from gossamer.mesh.integrations.mcp.tool_access import NodeToolAccess, ToolAccess

GUARDED = TransportSecuritySettings(enable_dns_rebinding_protection=False)  # ``RequestChecks`` has checked the host
AGAIN_S = 1.0  # before the list of tools is watched again, while the node is down
INSTRUCTIONS = (
    "Each tool is a function of an agent somewhere in a mesh; another agent that offers it answers if one fails."
)

Opened = Callable[[Any], ToolAccess]  # takes the HTTP request of a call, or None on stdio


class ToolServer:
    """The MCP server that lists and runs the tools. ``access`` returns a caller's view of the mesh.

    ``calls`` is needed over HTTP, where a cancel may arrive at another gateway.
    """

    def __init__(self, access: Opened, *, name: str, calls: OpenCalls | None = None) -> None:
        self._access = access
        self._http_calls = calls
        self._stdio_calls = CallTable()
        self._stopping = Stopping()
        self._listeners: set[ListenHandler] = set()
        self.server = Server(
            name, version=own_version(), instructions=INSTRUCTIONS, on_list_tools=self._list, on_call_tool=self._call,
            on_subscriptions_listen=self._listen, get_tool_input_schema=_no_headers,
        )  # fmt: skip
        TaskMethods(access, self._stopping).add_to(self.server)

    async def _list(self, ctx: Any, params: types.PaginatedRequestParams | None) -> types.ListToolsResult:
        if params is not None and params.cursor:
            raise MCPError(types.INVALID_PARAMS, "this cursor is not from this server; its list has only one page")
        access = self._access(ctx.request)
        try:
            offers = {"": await access.offers()}
            names = ToolNames(offers[""])
            for agent in {each.agent for each in names.tools.values()} - {""}:
                offers[agent] = await access.for_agent(agent).offers()
        except Exception as failed:
            raise MCPError(types.INTERNAL_ERROR, reason(failed)) from failed
        found = [(name, each, offers[each.agent].get(each.function)) for name, each in names.tools.items()]
        tools = [_tool(name, target, offer) for name, target, offer in found if offer is not None]
        has_tasks = any(offer.is_task for _, _, offer in found if offer is not None)
        return types.ListToolsResult(tools=[*tools, answer_tool(names.answer)] if has_tasks else tools)

    async def _call(self, ctx: Any, params: types.CallToolRequestParams) -> Result:
        progress = Progress(ctx.session)
        try:
            with self._cancellable(ctx) as call, tool_span(params.name, ctx.meta), progress.heartbeat():
                return await self._run(ctx, params, progress, call)
        except Stopped as stopped:
            return failure(stopped.of_call)
        except MCPError:
            raise
        except Exception as failed:  # noqa: BLE001 - whatever the node or an agent raises is for the model to read
            return failure(reason(failed), limit_data(failed))

    def _cancellable(self, ctx: Any) -> AbstractContextManager[OpenCall]:
        if self._http_calls is None:
            return self._stdio_calls.cancellable(str(ctx.request_id))
        return self._http_calls.cancellable(ctx.request.scope, ctx.request_id)

    async def _run(self, ctx: Any, params: types.CallToolRequestParams, progress: Progress, call: OpenCall) -> Result:
        access = self._access(ctx.request)
        given = params.arguments or {}
        if params.request_state is not None:
            resumed = TaskCall(ctx, access, self._stopping, progress)
            return await resumed.resume(params.request_state, params.input_responses, call)
        offers = await access.offers()
        names = ToolNames(offers)
        if names.is_answer(params.name):
            return await TaskCall(ctx, access, self._stopping, progress, names.answer).answer(given)
        target = names.find(params.name)
        if target is not None and target.agent:
            access = access.for_agent(target.agent)
            offers = await access.offers()
        if target is None or (offer := offers.get(target.function)) is None:
            if isinstance(access, NodeToolAccess):
                access.require_member()
            raise MCPError(types.INVALID_PARAMS, f"no agent offers {params.name!r:.200} now; list the tools again")
        parsed = with_parsed_json(given, offer.arguments)
        if not offer.is_imported:  # its server decides
            check_fields(parsed, offer.arguments)
        # A capability first gets the text, which its validator may read. A task would only fail later.
        arguments = from_arguments(parsed if offer.is_task else given, offer.arguments, is_imported=offer.is_imported)
        check_size(arguments, "the arguments")
        if offer.is_task:
            return await TaskCall(ctx, access, self._stopping, progress, names.answer).run(offer, arguments, call)
        try:
            async with self._stopping.limit():
                if offer.streams:
                    value = await _collect(progress, access, offer, arguments)
                else:
                    value = with_parts(*await access.call(offer, arguments), offer.result)
        except (BodyInvalid, Refused) as refused:
            if parsed == given or (isinstance(refused, Refused) and refused.kind != "BodyInvalid"):
                raise
            return await self._run(ctx, params.model_copy(update={"arguments": parsed}), progress, call)
        # Checking a large result against its schema takes seconds.
        return cast(Result, await threads.call(to_result, (value, offer.result, offer.streams), {}))

    async def _listen(self, ctx: Any, params: Any) -> Any:
        """Notify a client of the tool changes in its own namespace."""
        if "taskIds" in ctx.params.get("notifications", ()):
            require_extension(ctx)  # the acknowledgement names no task, so the client polls
        bus = InMemorySubscriptionBus()
        listener = ListenHandler(bus)
        async with _watching(self._access(ctx.request), lambda: bus.publish(ToolsListChanged())):
            self._listeners.add(listener)
            try:
                return await listener(ctx, params)
            finally:
                self._listeners.discard(listener)

    def close(self) -> None:
        """End the subscriptions to the list and the calls, each with the reason. Tasks continue."""
        self._stopping.begin()
        for each in self._listeners:
            each.close()

    async def wait_closed(self) -> None:
        """Wait until the cancels that clients have sent are stored."""
        await self._stopping.finish()

    async def run_stdio(self) -> None:
        """Answer the program that started this one, until it closes standard input. Tasks continue."""
        sessions: list[Any] = []  # that of a client before 2026-07-28, which hears of changes without a subscription

        async def initialized(ctx: Any, _: Any) -> None:
            sessions[:] = [ctx.session]

        async def cancelled(_: Any, params: types.CancelledNotificationParams) -> None:
            self._stdio_calls.cancel(str(params.request_id))

        async def notify() -> None:
            for each in sessions:
                await each.send_tool_list_changed()

        self.server.add_notification_handler("notifications/initialized", types.NotificationParams, initialized)
        self.server.add_notification_handler("notifications/cancelled", types.CancelledNotificationParams, cancelled)
        options = self.server.create_initialization_options(NotificationOptions(tools_changed=True))
        async with stdio_server() as (read, write), _watching(self._access(None), notify):
            await self.server.run(read, write, options)
        await self.wait_closed()


async def _collect(progress: Progress, access: ToolAccess, offer: Offer, arguments: Any) -> list[Any]:
    """Collect the items of a stream, and report each as progress when it arrives. They count as one result."""
    items: list[Any] = []
    size = 0
    progress.blank = ""  # clients join the messages of a stream, so each must be a text
    async with aclosing(access.stream(offer, arguments)) as stream:
        async for item in stream:
            size += len(pack(item.value, "an item"))
            check_bytes(size, "the items of the stream")
            items.append(with_parts(*item, offer.result))
            await progress.report(len(items), as_progress(items[-1]))
    return items


@asynccontextmanager
async def _watching(access: ToolAccess, notify: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Call ``notify`` during the block whenever the tools have changed, also across a restart of the node."""
    known = None

    async def compare() -> None:
        nonlocal known
        if (now := await access.offers()) != known:
            known = now
            await notify()

    async def watch() -> None:
        while True:
            with suppress(Exception):  # the node is down, which calls and lists report
                changes = access.changes()
                await compare()
                async for _ in changes:
                    await compare()
            await asyncio.sleep(AGAIN_S)

    with suppress(Exception):
        known = await access.offers()
    async with beside(watch()):
        yield


def _no_headers(name: str) -> None:
    """No argument of ours travels in an HTTP header. Without this function the SDK lists all tools before each call."""


class MCPGateway(Endpoint):
    """An HTTP server that offers the agents of the mesh as MCP tools, at ``/mcp``.

    ``Endpoint`` describes the options.

    - A structured result that is not an object is under ``result``. A task has no output schema.
    - A ``Part`` as an argument is an object, with ``raw`` in base64. Files that a task emits follow its result, up to 4
      MiB in all. The Python client reads events of only 1 MiB, unless it is given ``max_sse_event_size``.
    - A question becomes a form if its answer is a text, number, boolean, choice of texts, list of such choices (from
      protocol 2025-11-25 on), or a class with only such fields. One call shows at most 8 forms. Other questions, and
      declined forms, go to the model.
    - Forms over HTTP need protocol 2026-07-28, because older ones would tie a client to one gateway.
      ``@modelcontextprotocol/client`` 2 uses it with ``versionNegotiation: {mode: "auto"}``.
    - Without a majority of a task's keepers, the gateway retries a cancellation for an hour, and then logs the id.
    """

    _protocol = "mcp"

    _tools: ToolServer

    @property
    def url(self) -> str:
        """The URL at which clients on this machine reach the gateway, including ``/mcp``."""
        return f"{super().url}/mcp"

    @asynccontextmanager
    async def _application(self) -> AsyncIterator[App]:
        calls = OpenCalls.of(self._node)
        self._tools = ToolServer(self._access, name=f"gossamer {self._node.mesh_name}", calls=calls)
        # Without stored sessions, any gateway behind a balancer can answer any request.
        app = self._tools.server.streamable_http_app(
            stateless_http=True, transport_security=GUARDED, max_request_body_size=self._admission.limits.body_bytes_max
        )
        app.add_middleware(Sessions, calls)
        try:
            yield app
        finally:
            await self._tools.wait_closed()

    def _before_close(self) -> None:
        self._tools.close()

    def _access(self, request: Any) -> ToolAccess:
        return cast(ToolAccess, NodeToolAccess.for_caller(self._node, request.scope[CALLER], is_known=self.is_known))


def _tool(name: str, target: Target, offer: Offer) -> types.Tool:
    description = f"Only the agent {target.agent!r} answers. {offer.description}" if target.agent else offer.description
    hints: dict[str, Any] = {f"{each}_hint": offer.hints.get(each) for each in HINTS}
    title = offer.title if offer.title and not target.agent else str(target) if name != str(target) else None
    return types.Tool(
        name=name, title=title, description=description.strip() or None,
        input_schema=input_schema(offer.arguments, is_imported=offer.is_imported),
        output_schema=None if offer.is_task else output_schema(offer.result, offer.streams),  # a task may ask instead
        annotations=types.ToolAnnotations(idempotent_hint=offer.idempotent and not offer.is_task, **hints),
    )  # fmt: skip
