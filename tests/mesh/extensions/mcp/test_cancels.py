"""A cancel over HTTP reaches the call of its own caller and session, through any gateway, and no other call."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import httpx2
from mcp import Client
from mcp_types.version import HANDSHAKE_PROTOCOL_VERSIONS

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.mcp import sessions
from gossamer.mesh.extensions.mcp.server import MCPGateway
from gossamer.mesh.extensions.mcp.tool_access import NodeToolAccess
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.extensions.gateway.agents import two_nodes
from tests.mesh.extensions.mcp.test_mcp_tasks import next_call, shop

TOKENS = {"a" * 20: Caller("ada"), "b" * 20: Caller("bob"), "c" * 20: Caller("ada", "other")}
ADA, BOB, OTHER_ADA = ({"authorization": f"Bearer {token}"} for token in TOKENS)
CANCELLED = "-32800"


class Site:
    """Two gateways, and a tool of each kind that waits for ``may_finish``. Calls go to the first gateway."""

    http: Any
    urls: list[str]
    nodes: tuple[Node, Node]

    def __init__(self) -> None:
        self.agent = agent = Agent("worker")
        self.running = 0
        self.may_finish = asyncio.Event()

        @agent.capability("call")
        async def call() -> str:
            return await self._work()

        @agent.capability("stream")
        async def stream() -> AsyncIterator[str]:
            yield await self._work()

        @agent.task("task")
        async def task(ctx: TaskContext) -> str:
            return await ctx.step("work", self._work)

    async def _work(self) -> str:
        self.running += 1
        try:
            await self.may_finish.wait()
        finally:
            self.running -= 1
        return "finished"

    async def post(self, headers: dict[str, str], at: int, **message: Any) -> Any:
        return await self.http.post(self.urls[at], json={"jsonrpc": "2.0", **message}, headers=headers)

    async def session(self, version: str = "2025-11-25") -> dict[str, str]:
        hello = {"protocolVersion": version, "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        response = await self.post(ADA, 1, id=0, method="initialize", params=hello)
        return ADA | {"mcp-session-id": response.headers["mcp-session-id"], "mcp-protocol-version": version}

    def call(self, headers: dict[str, str], tool: str = "call", id: Any = 1) -> asyncio.Task[Any]:
        return asyncio.create_task(self.post(headers, 0, id=id, method="tools/call", params={"name": tool}))

    async def cancel(self, headers: dict[str, str], at: int, id: Any = 1) -> None:
        response = await self.post(headers, at, method="notifications/cancelled", params={"requestId": id})
        assert response.status_code == 202


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    monkeypatch.setattr(sessions, "ARRIVAL_S", 0.01)
    monkeypatch.setattr(sessions, "ASK_S", NEVER_S)
    site = Site()
    async with two_nodes(site.agent) as site.nodes, AsyncExitStack() as opened:
        site.urls = [(await opened.enter_async_context(MCPGateway(node, tokens=TOKENS))).url for node in site.nodes]
        accept = {"accept": "application/json, text/event-stream"}
        site.http = await opened.enter_async_context(httpx2.AsyncClient(headers=accept, timeout=NEVER_S))
        yield site


at_either_gateway = pytest.mark.parametrize("at", [0, 1], ids=["same gateway", "other gateway"])


@at_either_gateway
@pytest.mark.parametrize("tool", ["call", "stream", "task"])
async def test_a_cancel_ends_the_work_and_the_response(site: Site, tool: str, at: int) -> None:
    for version in HANDSHAKE_PROTOCOL_VERSIONS:
        session = await site.session(version)
        for id in (0, "text"):
            calling = site.call(session, tool, id)
            await eventually(lambda: site.running == 1)
            await site.cancel(session, at, id)
            assert CANCELLED in (await calling).text
            await eventually(lambda: site.running == 0)


@at_either_gateway
async def test_a_cancel_reaches_no_other_call(site: Site, at: int, caplog: pytest.LogCaptureFixture) -> None:
    session = await site.session()
    await site.cancel(session, at)  # it is answered before the call begins
    calls = [site.call(session), site.call(ADA)]
    await eventually(lambda: site.running == 2)
    for headers in (await site.session(), session | BOB, session | OTHER_ADA, ADA):
        await site.cancel(headers, at)
    for id in (2, "1", True, None, [1], {}):
        await site.cancel(session, at, id)
    site.may_finish.set()
    for calling in calls:
        assert "finished" in (await calling).text
    assert "without Mcp-Session-Id" in caplog.text


@at_either_gateway
async def test_a_cancel_waits_for_the_call_that_it_has_overtaken(site: Site, at: int, monkeypatch) -> None:
    waiting = list[Any]()

    async def wait_without_limit(condition: Any, event: asyncio.Event, timeout: float) -> None:
        waiting.append(condition)
        await wait_until(condition, event)

    monkeypatch.setattr(sessions, "wait_until", wait_without_limit)
    session = await site.session()
    cancelling = asyncio.create_task(site.cancel(session, at))
    await eventually(lambda: len(waiting) == 2)
    assert CANCELLED in (await site.call(session)).text
    await cancelling


async def test_a_cancel_that_cannot_be_passed_on_is_logged(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    async def fail(request: Any) -> None:
        raise OSError

    sessions.OpenCalls.of(site.nodes[0]).context.serve(sessions.REQUEST, fail)
    await site.cancel(await site.session(), 1)
    assert "its call may continue" in caplog.text


async def test_a_disconnect_while_an_answer_is_stored_cancels_the_task(monkeypatch) -> None:
    is_storing = asyncio.Event()

    async def answer(*_: Any) -> None:
        is_storing.set()
        await asyncio.Event().wait()

    monkeypatch.setattr(NodeToolAccess, "answer", answer)
    async with two_nodes(shop()) as (node, _), MCPGateway(node) as gateway, Client(gateway.url) as client:
        asked = next_call(await client.call_tool("quiz", {"count": 1}))
        calling = asyncio.create_task(client.call_tool("answer_task", asked | {"answer": 1}))
        await is_storing.wait()
        calling.cancel()
        async with asyncio.timeout(NEVER_S):
            assert [event.state async for event in node.task(asked["task"]).events()][-1] == "canceled"
