"""``node.import_mcp``: offers the tools of an MCP server as capabilities."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from ssl import SSLContext
from typing import Any

import httpx2
from mcp import Client, StdioServerParameters
from mcp.client.streamable_http import streamable_http_client

from mesh.agents.agent import Agent
from mesh.agents.call import Call
from mesh.agents.extension import AgentsExtension
from mesh.core.node import CoreNode
from mesh.gateway.base.external_functions import add_function, as_word
from mesh.gateway.http.outbound import Outbound, own_machine
from mesh.gateway.mcp.content import WRAPPED, from_result

CONNECT_S = 60.0  # a command may have to install the server first
PAUSE_S = 1.0  # before reconnecting to a server; the pause grows while that fails

log = logging.getLogger("gossamer.gateway")


class Server:
    """One MCP server: an HTTP URL, or a command that starts a local one, as a list of words."""

    def __init__(
        self, address: str | Sequence[str], *, token: str = "", allow: Iterable[str] = (), tls: SSLContext | None = None
    ) -> None:
        self._address, self._token, self._allow, self._tls = address, token, tuple(allow), tls
        self._client: asyncio.Future[Client] | None = None

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[Client]:
        """Open a separate connection for the duration of the block."""
        if not isinstance(self._address, str):
            command, *arguments = self._address
            async with Client(StdioServerParameters(command=command, args=arguments)) as client:
                yield client
            return
        headers = {"authorization": f"Bearer {self._token}"} if self._token else {}
        outbound = Outbound((*self._allow, *own_machine(self._address)))
        async with (
            outbound.client(
                httpx2, tls=self._tls, headers=headers, timeout=httpx2.Timeout(CONNECT_S, read=None)
            ) as http,
            Client(streamable_http_client(self._address, http_client=http, keep_open_on_network_error=True)) as client,
        ):
            yield client

    async def stay(self) -> None:
        """Open the connection that ``client`` returns, and hold it until it ends."""
        self._client = self._client or asyncio.get_running_loop().create_future()
        try:
            async with self.connected() as client:
                self._client.set_result(client)
                await asyncio.Event().wait()
        finally:
            self._client = None

    async def client(self) -> Client:
        """Wait for the connection, and return it. Raises ``TimeoutError``."""
        if self._client is None:
            self._client = asyncio.get_running_loop().create_future()
        async with asyncio.timeout(CONNECT_S):
            return await asyncio.shield(self._client)


async def import_mcp(
    node: CoreNode, server: str | Sequence[str], *, name: str | None = None, namespace: str = "default",
    prefix: str = "", token: str = "", allow: Iterable[str] = (), tls: SSLContext | None = None,
) -> Agent:  # fmt: skip
    """Offer the current tools of an MCP server as capabilities, with ``prefix`` in front of their names.

    ``tls`` is an SSL context for https, with your own certificate authority or client certificate.
    """
    there = Server(server, token=token, allow=allow, tls=tls)
    tools, cursor = [], None
    async with there.connected() as client:
        while True:
            page = await client.list_tools(cursor=cursor)
            tools += page.tools
            if (cursor := page.next_cursor) is None:
                break
        info = client.server_info
    agent = Agent(as_word(name or (info and info.name) or "mcp"), namespace=namespace, type="mcp")

    def calling(tool: Any) -> Any:
        async def run(arguments: dict[str, Any], _: Call) -> Any:
            result = await (await there.client()).call_tool(tool.name, arguments)
            if result.is_error:
                raise RuntimeError("\n".join(getattr(each, "text", "") for each in result.content))
            return from_result(result, tool.output_schema)

        return run

    for tool in tools:
        hints = tool.annotations
        add_function(
            agent, prefix + tool.name, calling(tool), description=tool.description or tool.title or "",
            schema=tool.input_schema, result=_result(tool.output_schema),
            idempotent=bool(hints and (hints.read_only_hint or hints.idempotent_hint)),
        )  # fmt: skip
    agent.every(PAUSE_S)(there.stay)
    return AgentsExtension.of(node).add(agent)


def _result(schema: dict[str, Any] | None) -> dict[str, Any]:
    """Convert the schema of a tool's result to that of the function's return value."""
    properties = (schema or {}).get("properties", {})
    if {*properties} != {WRAPPED}:
        return schema or {}
    parts = {"$defs": schema["$defs"]} if schema and "$defs" in schema else {}
    return {**properties[WRAPPED], **parts}
