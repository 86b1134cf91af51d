"""MCP servers outside of the mesh, which fail on request. They use no SDK, so they start quickly."""

from __future__ import annotations

import asyncio
import json
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from aiohttp.test_utils import TestServer

HELLO = {
    "protocolVersion": "2025-11-25",
    "capabilities": {"tools": {}},
    "serverInfo": {"name": "kettle", "version": "1"},
}

# It does not start while its directory has a file "broken". The tool "grow" adds a tool, and "crash" ends it.
PROCESS = f"""
import json, os, sys

if os.path.exists("broken"):
    sys.exit("no water")
tools = ["unit", "grow", "crash"]
for line in sys.stdin:
    asked = json.loads(line)
    answer = dict(error=dict(code=-32601, message="Method not found"))
    if asked["method"] == "initialize":
        answer = dict(result={HELLO})
    elif asked["method"] == "tools/list":
        answer = dict(result=dict(tools=[dict(name=each, inputSchema=dict(type="object")) for each in tools]))
    elif asked["method"] == "tools/call":
        if asked["params"]["name"] == "crash":
            sys.exit("boiled dry")
        if asked["params"]["name"] == "grow":
            tools[1] = "grown"
            print(json.dumps(dict(jsonrpc="2.0", method="notifications/tools/list_changed")))
        answer = dict(result=dict(content=[dict(type="text", text=os.environ.get("UNIT", ""))]))
    if "id" in asked:
        print(json.dumps(dict(jsonrpc="2.0", id=asked["id"], **answer)), flush=True)
"""


class WebServer:
    """Has sessions at ``/mcp``, and the older transport at ``/sse``. A ``status`` replaces all answers."""

    url = ""

    def __init__(self) -> None:
        self.tools: list[dict[str, Any]] = [{"name": "boil", "inputSchema": {"type": "object"}}]
        self.sessions: dict[str, asyncio.Queue[Any]] = {}
        self.token, self.status, self.lost_status, self.calls = "", 0, 404, 0
        self.refusal: web.Response | None = None  # answers the next call at ``/mcp``
        self.limits: list[str] = []  # the next requests get 429, each with one of these as `Retry-After`
        self.boiled = asyncio.Event()  # calls wait for it
        self.boiled.set()

    def restart(self) -> None:
        """Forget all sessions."""
        for each in self.sessions.values():
            each.put_nowait(None)
        self.sessions.clear()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        if self.limits and (request.method == "POST" or request.path == "/sse"):
            return web.Response(status=429, headers={"Retry-After": self.limits.pop()})
        if self.status or request.headers.get("authorization", "").removeprefix("Bearer ") != self.token:
            return web.Response(status=self.status or 401)
        match request.method, request.path.split("/")[1:]:
            case "POST", ["mcp"]:
                return await self._post(await request.json(), request.headers.get("mcp-session-id"))
            case "GET", ["sse"]:
                return await self._events(request)
            case "POST", ["messages", session] if session in self.sessions:
                if "id" in (asked := await request.json()):
                    self.sessions[session].put_nowait(await self._answer(asked))
                return web.Response(status=202)
        return web.Response(status=405 if request.path in ("/mcp", "/sse") else 404)

    async def _post(self, asked: Any, session: str | None) -> web.Response:
        if asked["method"] == "initialize":
            self.sessions[session := uuid.uuid4().hex] = asyncio.Queue()
        if session not in self.sessions:
            return web.Response(status=self.lost_status if session else 400, text="No valid session")
        if "id" not in asked:
            return web.Response(status=202)
        if asked["method"] == "tools/call" and (refusal := self.refusal) is not None:
            self.refusal = None
            return refusal
        return web.json_response(await self._answer(asked), headers={"mcp-session-id": session})

    async def _events(self, request: web.Request) -> web.StreamResponse:
        queue = self.sessions[session := uuid.uuid4().hex] = asyncio.Queue()
        response = web.StreamResponse(headers={"content-type": "text/event-stream"})
        await response.prepare(request)
        await response.write(f"event: endpoint\ndata: /messages/{session}\n\n".encode())
        while (message := await queue.get()) is not None:
            await response.write(f"event: message\ndata: {json.dumps(message)}\n\n".encode())
        return response

    async def _answer(self, asked: Any) -> dict[str, Any]:
        if asked["method"] == "tools/call":
            self.calls += 1
            await self.boiled.wait()
        hot = {
            "content": [{"type": "text", "text": "hot" * asked.get("params", {}).get("arguments", {}).get("times", 1)}]
        }
        result = {"initialize": HELLO, "tools/list": {"tools": self.tools}, "tools/call": hot}[asked["method"]]
        return {"jsonrpc": "2.0", "id": asked["id"], "result": result}


@asynccontextmanager
async def web_server() -> AsyncIterator[WebServer]:
    made, app = WebServer(), web.Application()
    app.router.add_route("*", "/{path:.*}", made.handle)
    async with TestServer(app) as server:
        made.url = f"http://127.0.0.1:{server.port}"
        yield made
        made.restart()
