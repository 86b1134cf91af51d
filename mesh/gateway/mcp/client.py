"""``node.import_mcp``: offers the tools of an MCP server as capabilities."""

from __future__ import annotations

import asyncio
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

from mesh.agents.agent import Agent
from mesh.agents.call import Call
from mesh.core.node import CoreNode
from mesh.gateway.backends.imported import Connection, Failure, Imported, cause_of
from mesh.gateway.backends.tool_list import Tool
from mesh.gateway.http.outbound import Token, explain_network, without_secrets
from mesh.gateway.http.server import beside
from mesh.gateway.mcp.content import WRAPPED, from_result
from mesh.gateway.mcp.transports import Process, Refusal, Web

PAGES_MAX = 1000  # of one list of tools; a server with more is refused
OLDER_TRANSPORT = (400, 404, 405)  # by the specification, a server with that transport answers the handshake so
LISTEN_AGAIN_S = 5.0  # after a server has ended the stream of its notifications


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
    elif env is not None or cwd is not None or "://" not in server:
        raise ValueError('a text is the URL of a server, without env and cwd. Give a command as ["npx", "some-server"]')
    else:
        way, where = Web(server, token, allow, tls), without_secrets(server)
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
    except Exception as failed:  # noqa: BLE001 - the first error is more useful, unless the token is refused
        is_refused = getattr(_origin(failed), "status", 0) in (401, 403)
        raise (await session.explain(failed) if is_refused else first) from None


class Session(Connection):
    """One connection to an MCP server."""

    _client: Client

    def __init__(self, way: Process | Web) -> None:
        super().__init__()
        self._way = way

    @asynccontextmanager
    async def opened(self, transport: Any, mode: str) -> AsyncIterator[None]:
        """Be connected over ``transport`` during the block."""
        client = Client(_watched(transport, self.end), mode=mode, cache=None, message_handler=self._on_message)
        async with client as self._client, beside(self._listen()):
            self.name = client.server_info.name if client.server_info else ""
            yield

    def end(self) -> None:
        """Note that the server can send nothing more."""
        self.has_ended = True
        self.doubt.set()

    async def _on_message(self, message: Any) -> None:
        if isinstance(message, types.ToolListChangedNotification):
            self.doubt.set()

    async def _listen(self) -> None:
        """Ask for notifications of changed tools. Servers older than protocol 2026-07-28 send them unasked."""
        offered = self._client.server_capabilities.tools
        with suppress(ListenNotSupportedError):
            while offered is not None and offered.list_changed:
                with suppress(MCPError, SubscriptionLost):
                    async with self._client.listen(tools_list_changed=True) as changes:
                        try:
                            self.doubt.set()  # for a change just before
                            async for _ in changes:
                                self.doubt.set()
                        finally:
                            self.doubt.set()  # the server may have stopped
                await asyncio.sleep(LISTEN_AGAIN_S)

    async def tools(self) -> list[Tool]:
        found: list[Tool] = []
        cursor = None
        for _ in range(PAGES_MAX):
            try:
                if self.has_ended:
                    raise Failure(await self._way.ended())
                page = await self._client.list_tools(cursor=cursor)
            except MCPError as failed:
                raise await self.explain(failed) from failed
            found += map(_tool, page.tools)
            if not (cursor := page.next_cursor):
                return found
        raise Failure(f"its list of tools has more than {PAGES_MAX} pages")

    async def call(self, tool: Tool, arguments: dict[str, Any], call: Call) -> Any:
        try:
            result = await self._client.call_tool(tool.name, arguments)
        except MCPError as failed:
            if failed.code != types.CONNECTION_CLOSED:
                self.doubt.set()  # the tool may have been removed
                raise
            failure = await self.explain(failed)
            if getattr(_origin(failed), "is_call", True):
                raise failure from failed
            raise Failure(f"the tool has run, but its result cannot be checked: {failure}") from failed  # no repeat
        if result.is_error:
            raise RuntimeError("\n".join(getattr(each, "text", "") for each in result.content))
        return from_result(result, tool.source.output_schema)

    async def explain(self, failed: Exception) -> Failure:
        """Return the failure for an error of the SDK."""
        match _origin(failed):
            case Refusal() as refusal:
                return refusal.failure
            case httpx2.RequestError() as broken:
                return Failure(explain_network(broken))
            case MCPError(code=types.CONNECTION_CLOSED) if self.has_ended:
                return Failure(await self._way.ended())
            case OSError() as refused if isinstance(self._way, Process):
                return Failure(f"it cannot be started: {refused}")
            case other:
                return Failure(cause_of(other))


def _origin(failed: BaseException) -> BaseException:
    """Return the error that the SDK has wrapped in ``failed``."""
    while isinstance(failed, BaseExceptionGroup):
        failed = failed.exceptions[0]
    return failed.__cause__ if isinstance(failed, MCPError) and failed.__cause__ is not None else failed


@asynccontextmanager
async def _watched(transport: Any, on_end: Callable[[], None]) -> AsyncIterator[Any]:
    async with transport as (read, write):
        yield _Watched(read, on_end), write


class _Watched:
    """A stream of messages that reports its end. The SDK's client stays open after its server has crashed."""

    def __init__(self, stream: Any, on_end: Callable[[], None]) -> None:
        self._stream, self._on_end = stream, on_end

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def __aiter__(self) -> Any:
        return aiter(self._stream)

    async def __aenter__(self) -> Any:
        return self

    async def __aexit__(self, *_: object) -> None:
        self._on_end()
        await self._stream.aclose()


def _tool(tool: types.Tool) -> Tool:
    hints = tool.annotations
    return Tool(
        tool.name, tool.description or tool.title or "", tool.input_schema, _result(tool.output_schema),
        idempotent=bool(hints and (hints.read_only_hint or hints.idempotent_hint)), source=tool,
    )  # fmt: skip


def _result(schema: dict[str, Any] | None) -> dict[str, Any]:
    """Convert the schema of a tool's result to that of the function's return value."""
    properties = (schema or {}).get("properties", {})
    if {*properties} != {WRAPPED}:
        return schema or {}
    parts = {"$defs": schema["$defs"]} if schema and "$defs" in schema else {}
    return {**properties[WRAPPED], **parts}
