"""Serves the capabilities of the mesh as MCP tools."""

from __future__ import annotations

import hashlib
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager, suppress
from importlib.metadata import PackageNotFoundError, version
from typing import Any

import mcp_types as types
from mcp import MCPError
from mcp.server.lowlevel import Server
from mcp.server.stdio import stdio_server
from mcp.server.subscriptions import InMemorySubscriptionBus, ListenHandler, ToolsListChanged
from mcp.server.transport_security import TransportSecuritySettings

from mesh.gateway.base.mesh_access import MeshAccess, NodeAccess, Offer
from mesh.gateway.http.endpoint import Endpoint
from mesh.gateway.http.request_checks import CALLER, App
from mesh.gateway.http.server import beside
from mesh.gateway.mcp.content import output_schema, to_result
from mesh.gateway.mcp.task_tools import ANSWER, TaskTools

TOOL_CHARS_MAX = 128
GUARDED = TransportSecuritySettings(enable_dns_rebinding_protection=False)  # ``RequestChecks`` has checked the host
MESSAGE_CHARS_MAX = 1000  # of a streamed item, in a progress notification
INSTRUCTIONS = (
    "Each tool is a function of an agent somewhere in a mesh; another agent that offers it answers if one fails."
)

Opened = Callable[[Any], MeshAccess]  # takes the HTTP request of a call, or None on stdio


class ToolServer:
    """The MCP server that lists and runs the tools. ``access`` returns a caller's view of the mesh."""

    def __init__(self, access: Opened, *, name: str) -> None:
        self._access = access
        self._tasks = TaskTools()
        self._bus = InMemorySubscriptionBus()
        self._listeners = ListenHandler(self._bus)
        self.server = Server(
            name, version=_version(), instructions=INSTRUCTIONS, on_list_tools=self._list, on_call_tool=self._call,
            on_subscriptions_listen=self._listeners, get_tool_input_schema=_no_headers,
        )  # fmt: skip

    async def _list(self, ctx: Any, _: Any) -> types.ListToolsResult:
        offers = await self._access(ctx.request).offers()
        tools = [_tool(each) for each in offers.values()]
        return types.ListToolsResult(tools=[*tools, ANSWER] if any(each.is_task for each in offers.values()) else tools)

    async def _call(self, ctx: Any, params: types.CallToolRequestParams) -> types.CallToolResult:
        access = self._access(ctx.request)
        offer = next((each for each in (await access.offers()).values() if tool_name(each.name) == params.name), None)
        if offer is None and params.name == ANSWER.name:
            return await self._tasks.answer(ctx, access, params.arguments or {})
        if offer is None:
            raise MCPError(types.INVALID_PARAMS, f"no agent offers {params.name!r} now; list the tools again")
        if offer.is_task:
            return await self._tasks.run(ctx, access, offer, params.arguments or {})
        try:
            if offer.streams:
                value: Any = await self._collect(ctx, access, offer, params.arguments or {})
            else:
                value = await access.call(offer.name, params.arguments or {})
        except Exception as failed:  # noqa: BLE001 - whatever an agent raises is for the model to read
            return types.CallToolResult(content=[types.TextContent(text=str(failed))], is_error=True)
        return to_result(value, output_schema(offer.result, offer.streams))

    async def _collect(self, ctx: Any, access: MeshAccess, offer: Offer, arguments: dict[str, Any]) -> list[Any]:
        """Collect the items of a stream, and report each as progress when it arrives."""
        items: list[Any] = []
        async with aclosing(access.stream(offer.name, arguments)) as stream:
            async for item in stream:
                items.append(item)
                await ctx.session.report_progress(len(items), None, str(item)[:MESSAGE_CHARS_MAX])
        return items

    async def follow(self, access: MeshAccess) -> None:
        """Notify clients when the list of tools changes, until this is cancelled."""
        known = await access.offers()
        async for _ in access.changes():
            if (now := await access.offers()) != known:
                known = now
                await self._bus.publish(ToolsListChanged())

    def close(self) -> None:
        """End the subscriptions to the list, and the calls that wait for tasks. The tasks continue."""
        self._tasks.close()
        self._listeners.close()

    async def run_stdio(self) -> None:
        """Answer the program that started this one, until it closes standard input."""
        async with stdio_server() as (read, write):
            await self.server.run(read, write, self.server.create_initialization_options())


def _no_headers(name: str) -> None:
    """No argument of ours travels in an HTTP header. Without this function the SDK lists all tools before each call."""


class MCPGateway(Endpoint):
    """An HTTP server that offers the agents of the mesh as MCP tools, at ``/mcp``.

    ``Endpoint`` describes the options.
    """

    _tools: ToolServer

    @property
    def url(self) -> str:
        """The URL at which clients on this machine reach the gateway, including ``/mcp``."""
        return f"{super().url}/mcp"

    @asynccontextmanager
    async def _application(self) -> AsyncIterator[App]:
        tools = ToolServer(self._access, name=f"gossamer {self._node.mesh_name}")
        async with beside(tools.follow(NodeAccess(self._node))):
            self._tools = tools
            yield tools.server.streamable_http_app(stateless_http=True, transport_security=GUARDED)

    def _before_close(self) -> None:
        self._tools.close()

    def _access(self, request: Any) -> MeshAccess:
        return NodeAccess(self._node, request.scope[CALLER].namespace)


def _version() -> str:
    with suppress(PackageNotFoundError):
        return version("gossamer")
    return "source"


def tool_name(capability: str) -> str:
    """Convert ``capability`` to a valid tool name. A changed name ends in part of its hash, so that it is unique."""
    plain = re.sub(r"[^A-Za-z0-9_.-]", "_", capability)
    if plain == capability:
        return plain
    return f"{plain[: TOOL_CHARS_MAX - 7]}_{hashlib.sha256(capability.encode()).hexdigest()[:6]}"


def _tool(offer: Offer) -> types.Tool:
    name = tool_name(offer.name)
    result = None if offer.is_task else output_schema(offer.result, offer.streams)  # it may ask instead
    return types.Tool(
        name=name, title=offer.name if name != offer.name else None, description=offer.description or None,
        input_schema={"type": "object", **offer.arguments}, output_schema=result,
    )  # fmt: skip
