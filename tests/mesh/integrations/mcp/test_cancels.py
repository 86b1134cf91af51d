"""A cancel reaches the call of its own caller and session, through any gateway. Nothing else cancels a task."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any
from unittest.mock import AsyncMock

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import httpx2
import mcp_types as types
from mcp import Client
from mcp_types.version import HANDSHAKE_PROTOCOL_VERSIONS, MODERN_PROTOCOL_VERSIONS

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.mcp import sessions
from gossamer.mesh.integrations.mcp.cancels import OpenCall
from gossamer.mesh.integrations.mcp.server import MCPGateway
from gossamer.mesh.integrations.mcp.tool_access import NodeToolAccess
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import two_nodes
from tests.mesh.integrations.mcp.test_mcp_tasks import next_call, reachable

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

        @agent.task("approved_task")
        async def approved_task(ctx: TaskContext) -> str:
            await ctx.ask("Sure?", returns=bool)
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


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The ids of the tasks that calls are waiting for now."""
    waiting = list[str]()
    events = NodeToolAccess.events

    async def watched(access: NodeToolAccess, id: str) -> AsyncIterator[Any]:
        waiting.append(id)
        try:
            async with aclosing(events(access, id)) as found:
                async for event in found:
                    yield event
        finally:
            waiting.remove(id)

    monkeypatch.setattr(NodeToolAccess, "events", watched)
    return waiting


async def last_state(node: Node, id: str) -> str:
    async with asyncio.timeout(NEVER_S):
        return [event.state async for event in node.task(id).events()][-1]


async def disconnect(site: Site, waits: list[str], calling: asyncio.Task[Any]) -> str:
    """End a call while its task works. Returns the task's id once the gateway has noticed."""
    await eventually(lambda: site.running == 1 and bool(waits))
    (id,) = waits
    calling.cancel()
    await eventually(lambda: not waits)
    return id


async def test_a_disconnection_ends_only_the_wait_for_a_task(site: Site, waits: list[str]) -> None:
    for headers in [ADA, *[await site.session(version) for version in HANDSHAKE_PROTOCOL_VERSIONS]]:
        site.may_finish.clear()
        id = await disconnect(site, waits, site.call(headers, "task"))
        site.may_finish.set()
        assert await last_state(site.nodes[0], id) == "completed"


async def test_a_disconnection_in_the_protocol_without_sessions_ends_only_the_wait(site: Site, waits) -> None:
    async with MCPGateway(site.nodes[0]) as gateway, Client(gateway.url) as client:
        assert client.protocol_version in MODERN_PROTOCOL_VERSIONS
        id = await disconnect(site, waits, asyncio.create_task(client.call_tool("task")))
    site.may_finish.set()
    assert await last_state(site.nodes[0], id) == "completed"


@at_either_gateway
async def test_a_cancel_after_a_disconnection_ends_the_task(site: Site, waits: list[str], at: int) -> None:
    session = await site.session()
    id = await disconnect(site, waits, site.call(session, "task"))
    await site.cancel(session, at)
    assert await last_state(site.nodes[0], id) == "canceled"


async def test_a_cancel_during_the_submission_ends_the_task(site: Site, monkeypatch) -> None:
    ids, may_return = list[str](), asyncio.Event()
    submit = NodeToolAccess.submit

    async def slow_submit(*arguments: Any) -> str:
        ids.append(await submit(*arguments))
        await may_return.wait()
        return ids[0]

    monkeypatch.setattr(NodeToolAccess, "submit", slow_submit)
    session = await site.session()
    calling = site.call(session, "task")
    await eventually(lambda: bool(ids))
    await site.cancel(session, 0)
    may_return.set()
    assert CANCELLED in (await calling).text
    assert await last_state(site.nodes[0], ids[0]) == "canceled"


@pytest.mark.parametrize("mode", ["auto", "legacy"])
async def test_the_end_of_answer_task_ends_only_its_wait(site: Site, waits: list[str], mode: str) -> None:
    async with MCPGateway(site.nodes[0]) as gateway, Client(gateway.url, mode=mode) as client:
        asked = next_call(await client.call_tool("approved_task"))
        await disconnect(site, waits, asyncio.create_task(client.call_tool("answer_task", asked | {"answer": True})))
    site.may_finish.set()
    assert await last_state(site.nodes[0], asked["task"]) == "completed"


async def test_a_cancel_of_a_call_with_a_key_ends_only_its_wait(site: Site, waits: list[str], monkeypatch) -> None:
    def call(id: int) -> asyncio.Task[Any]:
        params = {"name": "task", "_meta": {"gossamer.key": "order-1"}}
        return asyncio.create_task(site.post(session, 0, id=id, method="tools/call", params=params))

    # A cancel is stored in the background, so the task's result could overtake a wrong one.
    monkeypatch.setattr(NodeToolAccess, "cancel", cancel_task := AsyncMock())
    session = await site.session()
    calls = []
    for id in range(3):
        calls.append(call(id))
        await eventually(lambda: len(waits) == len(calls) and site.running == 1)
    for id in (1, 0):  # a repeat, and the call that has started the task
        await site.cancel(session, 0, id)
        assert CANCELLED in (await calls[id]).text
    site.may_finish.set()
    assert "finished" in (await calls[2]).text
    cancel_task.assert_not_called()


@pytest.mark.parametrize(("first", "cancels"), [("plain", True), ("keyed", False), ("answer_task", False)])
async def test_a_call_that_only_waits_still_does_after_a_form(
    site: Site, monkeypatch, first: str, cancels: bool
) -> None:
    async def agree(*_: Any) -> types.ElicitResult:
        tied.clear()
        return types.ElicitResult(action="accept", content={"answer": True})

    tied = list[str]()  # the tasks that a cancel of the last request would end
    monkeypatch.setattr(OpenCall, "add_task", lambda call, access, id, stopping: tied.append(id))
    site.may_finish.set()
    async with MCPGateway(site.nodes[0]) as gateway, Client(gateway.url, elicitation_callback=agree) as client:
        if first == "answer_task":
            async with Client(gateway.url) as starter:
                asked = next_call(await starter.call_tool("approved_task"))
            result = await client.call_tool("answer_task", {"task": asked["task"], "answer": None, "wait": True})
        else:
            result = await client.call_tool("approved_task", meta={"gossamer.key": "k"} if first == "keyed" else None)
    assert (result.content[0].text, bool(tied)) == ("finished", cancels)


@pytest.mark.slow
@pytest.mark.parametrize("version", ["2025-11-25", "2026-07-28"])
@pytest.mark.parametrize(("cancels", "state"), [(False, "completed"), (True, "canceled")])
async def test_an_editor_that_exits_cancels_a_task_only_by_saying_so(
    site: Site, tmp_path: Path, version: str, cancels: bool, state: str
) -> None:
    async with reachable(site.nodes[0], tmp_path) as command:
        process = await asyncio.create_subprocess_exec(
            command.command, *command.args, env=command.env, stdin=PIPE, stdout=DEVNULL, stderr=PIPE
        )

        def send(method: str, params: dict[str, Any], **fields: Any) -> None:
            message = {"jsonrpc": "2.0", "method": method, "params": params, **fields}
            process.stdin.write(json.dumps(message).encode() + b"\n")

        if version in MODERN_PROTOCOL_VERSIONS:
            meta = {types.PROTOCOL_VERSION_META_KEY: version, types.CLIENT_CAPABILITIES_META_KEY: {}}
        else:
            meta = {}
            hello = {"protocolVersion": version, "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
            send("initialize", hello, id=0)
            send("notifications/initialized", {})
        send("tools/call", {"name": "task", "_meta": meta}, id=1)
        id = (await process.stderr.readline()).split()[-1].decode()
        await eventually(lambda: site.running == 1)
        if cancels:
            send("notifications/cancelled", {"requestId": 1})
        process.stdin.close()
        await process.communicate()
    if not cancels:
        site.may_finish.set()
    assert await last_state(site.nodes[0], id) == state


@pytest.mark.parametrize("mode", ["auto", "legacy"])
async def test_the_stop_of_a_gateway_ends_only_the_wait(site: Site, mode: str) -> None:
    async with AsyncExitStack() as opened:
        async with MCPGateway(site.nodes[0]) as gateway:
            client = await opened.enter_async_context(Client(gateway.url, mode=mode))
            calling = asyncio.create_task(client.call_tool("task"))
            await eventually(lambda: site.running == 1)
        id = next_call(await calling)["task"]
    site.may_finish.set()
    assert await last_state(site.nodes[0], id) == "completed"
