"""``node.import_mcp``: offers the tools of an MCP server as capabilities."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from ssl import SSLContext
from typing import Any

import httpx2
import mcp_types as types
from mcp import Client, MCPError
from mcp.client.subscriptions import ListenNotSupportedError, SubscriptionLost
from mcp.shared.message import SessionMessage

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.agents.call import Call
from gossamer.mesh.integrations.gateway.backends.imported import (
    Connection,
    Failure,
    Imported,
    NotSent,
    RateLimited,
    SessionLost,
    ToolLimited,
    cause_of,
)
from gossamer.mesh.integrations.gateway.backends.tool_list import Tool
from gossamer.mesh.integrations.gateway.base.schemas import of_field
from gossamer.mesh.integrations.gateway.http.outbound import Token, explain_network, without_secrets
from gossamer.mesh.integrations.gateway.http.retry_after import pause_in
from gossamer.mesh.integrations.gateway.http.server import beside
from gossamer.mesh.integrations.mcp.arguments import for_tool
from gossamer.mesh.integrations.mcp.content import (
    ERROR_DATA,
    HINTS,
    WRAPPED,
    as_text,
    check_result,
    from_error,
    from_result,
    is_wrapper,
    remarks,
)
from gossamer.mesh.integrations.mcp.open_requests import OpenRequests
from gossamer.mesh.integrations.mcp.replies import all_tools, reply_in, valid_tools
from gossamer.mesh.integrations.mcp.transports import Process, Refusal, Web, is_call

OLDER_TRANSPORT = (400, 404, 405)  # by the specification, a server with that transport answers the handshake so
LISTEN_AGAIN_S = 5.0  # after a server has ended the stream of its notifications

log = escaping_logger("gossamer.gateway")


async def import_mcp(
    node: CoreNode, server: str | Sequence[str], *, name: str | None = None, namespace: str = "default",
    prefix: str = "", token: Token = "", allow: Iterable[str] = (), tls: SSLContext | None = None,
    tools: Iterable[str] | None = None, env: Mapping[str, str] | None = None, cwd: str | Path | None = None,
) -> Agent:  # fmt: skip
    """Offer the tools of an MCP server as capabilities. ``Node.import_mcp`` describes the options."""
    way: Process | Web
    if not isinstance(server, str):
        way = Process(server, env, cwd)
        where = way.where
    elif "://" not in server:
        raise ValueError('a server URL must begin with http:// or https://. Give a command as ["npx", "some-server"]')
    elif env is not None or cwd is not None:
        raise ValueError("env and cwd are only for a command, and this is the URL of a server: leave them out")
    else:
        way = Web(server, token, allow, tls)
        where = without_secrets(server)
    return await Imported(node, where, partial(_connected, way), prefix).add(name, namespace, "mcp", tools)


@asynccontextmanager
async def _connected(way: Process | Web) -> AsyncIterator[Connection]:
    session = Session(way)
    try:
        async with session.opened(way.open(), "auto"):
            yield session
            return
    except Exception as failed:  # noqa: BLE001 - it is explained, or the older transport is tried
        first = await session.explain(failed)
        if not isinstance(way, Web) or getattr(_origin(failed), "status", 0) not in OLDER_TRANSPORT:
            raise first from None
    session = Session(way)
    try:
        async with session.opened(way.open_events(session.end), "legacy"):
            yield session
    except Exception as failed:  # noqa: BLE001 - the first error is more useful, unless the token or the rate is refused
        second = await session.explain(failed)
        is_refused = isinstance(second, RateLimited) or getattr(_origin(failed), "status", 0) in (401, 403)
        raise (second if is_refused else first) from None


class Session(Connection):
    """One connection to an MCP server."""

    _client: Client

    def __init__(self, way: Process | Web) -> None:
        super().__init__()
        self._way = way
        self._version = ""
        self._requests = OpenRequests()

    @asynccontextmanager
    async def opened(self, transport: Any, mode: str) -> AsyncIterator[None]:
        """Be connected over ``transport`` during the block."""
        watched = _watched(transport, self._read, self._requests.note_sent, self.end)
        client = Client(watched, mode=mode, cache=None, message_handler=self._on_message, validate_tool_results=False)
        async with client as self._client, beside(self._listen()), beside(self._way.watch()):
            self.name = client.server_info.name if client.server_info else ""
            self._version = client.protocol_version
            yield

    def end(self) -> None:
        """Note that the server can send nothing more."""
        self.has_ended = True
        self.needs_check.set()

    def _read(self, item: Any) -> list[Any]:
        """Return what the SDK receives for an item of the transport. It would ignore a reply that it cannot read."""
        if isinstance(item, Exception) and (reply := reply_in(item)) is not None:
            item = SessionMessage(reply)
        match message := getattr(item, "message", None):
            case types.JSONRPCResponse(result={"tools": list()} as page) if self._version:
                page["tools"], refusals = valid_tools(page, self._version)
                self.refusals += refusals
            case types.JSONRPCError(id=None, error=error):
                self.remark("", error.message)
        if isinstance(message, types.JSONRPCResponse | types.JSONRPCError):
            return [item, *map(SessionMessage, self._requests.receive(message))]
        return [item]

    async def _on_message(self, message: Any) -> None:
        if isinstance(message, types.ToolListChangedNotification):
            self.needs_check.set()

    async def _listen(self) -> None:
        """Ask for notifications of changed tools. Servers older than protocol 2026-07-28 send them unasked."""
        offered = self._client.server_capabilities.tools
        with suppress(ListenNotSupportedError):
            while offered is not None and offered.list_changed:
                with suppress(MCPError, SubscriptionLost):
                    async with self._client.listen(tools_list_changed=True) as changes:
                        try:
                            self.needs_check.set()  # for a change just before
                            async for _ in changes:
                                self.needs_check.set()
                        finally:
                            self.needs_check.set()  # the server may have stopped
                await asyncio.sleep(LISTEN_AGAIN_S)

    async def tools(self) -> list[Tool]:
        if self.has_ended:
            raise Failure(await self._way.ended())
        self.refusals = []
        try:
            return [*map(_tool, await all_tools(lambda cursor: self._client.list_tools(cursor=cursor)))]
        except MCPError as failed:
            raise await self.explain(failed) from failed

    async def call(self, tool: Tool, arguments: Any, call: Call) -> Any:
        if self.has_ended:
            raise NotSent(await self._way.ended())
        if call.observed:
            log.warning("the tool %.100r does not get what its conversation has observed: pass arguments", tool.name)
        given = for_tool(arguments, tool.source.input_schema)
        try:
            result = await self._client.call_tool(tool.name, given)
        except MCPError as failed:
            if failed.code != types.CONNECTION_CLOSED:
                self.needs_check.set()  # the tool may have been removed
                if (details := failed.error.data) is not None:
                    raise MCPError(failed.code, f"{failed}: {as_text(details)}") from failed
                raise
            failure = await self.explain(failed)
            origin = _origin(failed)
            if isinstance(origin, httpx2.ConnectError | httpx2.ConnectTimeout) and is_call(origin.request):
                raise NotSent(str(failure)) from failed
            if isinstance(failure, SessionLost) and getattr(origin, "status", 0) == 400 and await self._has_session():
                raise RuntimeError(str(failure)) from failed  # the error only has that word
            raise failure from failed
        if result.is_error:
            if (pause_s := pause_in((result.meta or {}).get(ERROR_DATA))) is not None:
                raise ToolLimited(from_error(result), pause_s)
            raise RuntimeError(from_error(result))
        check_result(result, tool.source.output_schema)
        value = from_result(result, tool.source.output_schema)
        self.remark(tool.name, remarks(result, value))
        return value

    async def _has_session(self) -> bool:
        try:
            await self._client.list_tools()
        except MCPError as failed:
            return not self.has_ended and not isinstance(await self.explain(failed), SessionLost)
        return True

    async def explain(self, failed: Exception) -> Failure:
        match _origin(failed):
            case Refusal() as refusal:
                return refusal.failure
            case RateLimited() as limited:
                return limited
            case httpx2.RequestError() as broken:
                return Failure(explain_network(broken))
            case MCPError(code=types.CONNECTION_CLOSED) if self.has_ended:
                return Failure(await self._way.ended())
            case OSError() as refused if isinstance(self._way, Process):
                return Failure(f"the server cannot be started: {refused}")
            case other:
                return Failure(cause_of(other))


def _origin(failed: BaseException) -> BaseException:
    """Return the error that the SDK has wrapped in ``failed``."""
    while isinstance(failed, BaseExceptionGroup):
        failed = failed.exceptions[0]
    return failed.__cause__ if isinstance(failed, MCPError) and failed.__cause__ is not None else failed


@asynccontextmanager
async def _watched(
    transport: Any, read: Callable[[Any], list[Any]], on_send: Callable[[Any], None], on_end: Callable[[], None]
) -> AsyncIterator[Any]:
    async with transport as (incoming, outgoing):
        yield _Incoming(incoming, read, on_end), _Outgoing(outgoing, on_send)


class _Wrapped:
    """A stream of the SDK."""

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def __aenter__(self) -> Any:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stream.aclose()


class _Incoming(_Wrapped):
    """Replaces each item by those that ``read`` returns, and reports the end: the SDK's client outlives its server."""

    def __init__(self, stream: Any, read: Callable[[Any], list[Any]], on_end: Callable[[], None]) -> None:
        super().__init__(stream)
        self._read = read
        self._on_end = on_end
        self._ready: deque[Any] = deque()

    def __aiter__(self) -> Any:
        return self

    async def __anext__(self) -> Any:
        while not self._ready:
            self._ready += self._read(await anext(self._stream))
        return self._ready.popleft()

    async def __aexit__(self, *_: object) -> None:
        self._on_end()
        await super().__aexit__()


class _Outgoing(_Wrapped):
    """Reports each message before it is sent."""

    def __init__(self, stream: Any, on_send: Callable[[Any], None]) -> None:
        super().__init__(stream)
        self._on_send = on_send

    async def send(self, item: Any) -> None:
        self._on_send(item.message)
        await self._stream.send(item)


def _tool(tool: types.Tool) -> Tool:
    given = tool.annotations or types.ToolAnnotations()
    return Tool(
        tool.name, tool.description or tool.title or "", tool.input_schema, _result(tool.output_schema or {}),
        idempotent=bool(given.read_only_hint or given.idempotent_hint), title=tool.title or given.title or "",
        hints={name: hint for name in HINTS if (hint := getattr(given, f"{name}_hint")) is not None}, source=tool,
    )  # fmt: skip


def _result(schema: dict[str, Any]) -> dict[str, Any]:
    """Convert the schema of a tool's result to that of the function's return value."""
    if not is_wrapper(schema):
        return schema
    field = of_field(WRAPPED, schema)
    if WRAPPED in schema.get("required", ()) or field.get("type") == "object":
        return field
    return of_field(WRAPPED, schema, otherwise={"type": "object", "not": {"required": [WRAPPED]}})
