"""Imported servers crash, restart, lose their sessions, refuse tokens, and change their tools."""

from __future__ import annotations

import asyncio
import socket
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.helpers import new_task_from_user_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes
from a2a.server.tasks import InMemoryTaskStore, TaskUpdater
from a2a.types import AgentCapabilities, AgentCard, AgentInterface, AgentSkill, Part
from starlette.applications import Starlette
from starlette.responses import Response

from gossamer import Agent, Conversation, HandlerFailed, Node, NoProvider, ProvidersBusy
from gossamer.mesh.extensions.agents.control import agent_fields
from gossamer.mesh.extensions.agents.records import CAPABILITIES_MAX
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.gateway.backends import imported
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from gossamer.mesh.integrations.gateway.http.server import address_of, listen, serving
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import ANY, two_nodes, worker
from tests.mesh.integrations.gateway.external_servers import PROCESS, WebServer, web_server

COMMAND = [sys.executable, "-SIc", PROCESS]


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Pauses are short, and no change is noticed just because the tools are listed from time to time."""
    times = {"PAUSE_S": 0.02, "PAUSE_MAX_S": 0.1, "GAP_S": 0.01, "CHECK_S": 3600.0, "REFUSALS_S": 0.0}
    for name, seconds in times.items():
        monkeypatch.setattr(imported, name, seconds)


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("here", mesh="imports", listen=ANY, discovery=False) as made:
        yield made


@pytest.fixture
async def server() -> AsyncIterator[WebServer]:
    async with web_server() as made:
        yield made


async def becomes(node: Node, state: str, problem: str = "") -> None:
    await eventually(lambda: any(each.state == state and problem in each.problem for each in node.agents()), NEVER_S)


async def test_a_process_is_started_again_and_all_nodes_see_why_it_is_not(tmp_path: Path, caplog: Any) -> None:
    async with two_nodes() as (host, other):
        await host.import_mcp(COMMAND, env={"UNIT": "litre"}, cwd=tmp_path)
        assert await host.call("grow") == "litre"
        await eventually(lambda: bool(other.agents("grown")), NEVER_S)
        assert await other.call("grown") == "litre"
        with pytest.raises(NoProvider):
            await other.call("grow")
        (tmp_path / "broken").touch()
        with pytest.raises(HandlerFailed, match=r"ended.*boiled dry"):
            await other.call("crash")
        await becomes(other, "disconnected", "no water")
        assert "no water" in agent_fields(other.agents()[0])["problem"] and "no water" in caplog.text
        with pytest.raises(ProvidersBusy, match="no water"):
            await other.call("unit")
        (tmp_path / "broken").unlink()
        await becomes(other, "active")
        assert await other.call("grow") == "litre"


async def test_an_import_that_fails_says_why(node: Node, server: WebServer) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        for address, token, cause in (
            (f"{server.url}/mcp?key=hidden", "old", r"refuses the token \(HTTP 401\)"),
            (f"{server.url}/mcp", "hidden\nline", "line break"),
            (f"{server.url}/other", "", "HTTP 404: check the path"),
            (f"http://{address_of(unused)}", "", "connection to the server failed"),
        ):
            for importing in (node.import_mcp, node.import_a2a):
                with pytest.raises(NoEndpoint, match=cause) as raised:
                    await importing(address, token=token)
                assert "hidden" not in str(raised.value)
    for command, cause in ((["/no/such/server"], "cannot be started"), ([*COMMAND[:2], "1 / 0"], "ZeroDivisionError")):
        with pytest.raises(NoEndpoint, match=cause):
            await node.import_mcp(command)
    with pytest.raises(ValueError, match="Give a command as"):
        await node.import_mcp("npx some-server")
    with pytest.raises(ValueError, match="tool 'boyl'"):
        await node.import_mcp(f"{server.url}/mcp", tools=["boyl"])
    assert not node.agents()


async def test_a_lost_session_costs_no_call(node: Node, server: WebServer) -> None:
    await node.import_mcp(f"{server.url}/mcp")
    assert await node.call("boil") == "hot"
    for server.lost_status in (404, 400):
        server.restart()
        assert await node.call("boil") == "hot"
    assert server.calls == 3


async def test_a_refused_token_shows_until_it_is_renewed(node: Node, server: WebServer) -> None:
    tokens = ["first\n"]
    server.token = "first"
    await node.import_mcp(f"{server.url}/mcp", token=lambda: tokens[0])
    assert await node.call("boil") == "hot"
    server.token = "second"
    with pytest.raises(HandlerFailed, match=r"refuses.*token"):
        await node.call("boil")
    await becomes(node, "disconnected", "401")
    tokens[0] = "second"
    await becomes(node, "active")
    tokens.clear()  # the function itself fails
    with pytest.raises(HandlerFailed):
        await node.call("boil")
    await becomes(node, "disconnected", "index out of range")
    tokens.append("second")
    await becomes(node, "active")
    assert await node.call("boil") == "hot"


async def test_a_short_outage_spares_running_calls(node: Node, server: WebServer) -> None:
    await node.import_mcp(f"{server.url}/mcp")
    server.boiled.clear()
    running = asyncio.ensure_future(node.call("boil"))
    await eventually(lambda: server.calls == 1, NEVER_S)
    server.status = 503
    with pytest.raises(HandlerFailed, match="503"):
        await node.call("boil")
    await becomes(node, "disconnected", "503")
    server.status = 0
    server.boiled.set()
    assert await running == "hot"
    await becomes(node, "active")


async def test_the_older_transport_works_and_reconnects(node: Node, server: WebServer) -> None:
    await node.import_mcp(f"{server.url}/sse")
    assert await node.call("boil") == "hot"
    server.status = 503
    server.restart()
    await becomes(node, "disconnected", "503")
    server.status = 0
    await becomes(node, "active")
    assert await node.call("boil") == "hot"


async def test_a_current_server_announces_new_tools(node: Node) -> None:
    async with Node("there", mesh="there", listen=ANY, discovery=False) as there, MCPGateway(there) as gateway:
        await node.import_mcp(gateway.url)
        there.add(worker()[0])
        await eventually(lambda: bool(node.agents("translate")), NEVER_S)
        assert await node.call("translate", "tea") == "tea in en"


async def test_many_tools_are_shortened_or_refused_and_the_node_still_takes_agents(
    node: Node, server: WebServer
) -> None:
    fields = {"description": {"description": "d" * 1500, "default": {"description": "kept"}, "maximum": 1 << 70}}
    deep: dict[str, Any] = {}
    for _ in range(40):
        deep = {"items": deep}
    schema = {"type": "object", "properties": fields}
    server.tools = [
        {"name": f"t{at}", "description": "d" * 999, "inputSchema": schema} for at in range(CAPABILITIES_MAX)
    ]
    server.tools.append({"name": "deep", "inputSchema": {"type": "object", "items": deep}})
    with pytest.raises(ValueError, match=r"257 tools.*tools="):
        await node.import_mcp(f"{server.url}/mcp")
    await node.import_mcp(f"{server.url}/mcp", tools=[each["name"] for each in server.tools[-120:]])
    (listed,) = node.agents()
    field = listed.capabilities["t255"].arguments["properties"]["description"]
    assert len(listed.capabilities) == 120 and field == {"default": {"description": "kept"}, "maximum": 1 << 70}
    node.add(Agent("later"))
    assert await node.call("deep") == "hot" and len(node.agents()) == 2


class Archive(AgentExecutor):
    """Asks before it deletes, hangs on "hang", and otherwise revises its answer."""

    def __init__(self) -> None:
        self.cancelled, self.status, self.url = list[str](), 0, ""

    async def execute(self, context: Any, queue: Any) -> None:
        text, task = context.get_user_input(), TaskUpdater(queue, context.task_id, context.context_id)
        if not context.current_task:
            await queue.enqueue_event(new_task_from_user_message(context.message))
        if text == "delete":
            return await task.requires_input(task.new_agent_message([Part(text="Really?")]))
        if text == "hang":
            await task.start_work()
            await asyncio.Event().wait()
        await task.add_artifact([Part(text="draft")], "first")
        await task.add_artifact([Part(text=text)], "second")
        await task.add_artifact([Part(text="deleted" if context.current_task else "new")], "first", append=False)
        await task.add_artifact([Part(text=": ")], "first", append=True)
        return await task.complete()

    async def cancel(self, context: Any, queue: Any) -> None:
        self.cancelled.append(context.current_task.history[0].parts[0].text)
        await TaskUpdater(queue, context.task_id, context.context_id).cancel()


@pytest.fixture(params=[True, False], ids=["streams", "is polled"])
async def archive(request: pytest.FixtureRequest) -> AsyncIterator[Archive]:
    """A server of the SDK. While ``status`` is set, that answers all requests but those for its card."""
    made, listening = Archive(), listen(ANY)
    made.url = f"http://{address_of(listening)}"
    card = AgentCard(
        name="archive", capabilities=AgentCapabilities(streaming=request.param),
        skills=[AgentSkill(id=each, name=each) for each in ("work", "other")],
        supported_interfaces=[AgentInterface(url=f"{made.url}/", protocol_binding="JSONRPC", protocol_version="1.0")],
    )  # fmt: skip
    handler = DefaultRequestHandler(agent_executor=made, task_store=InMemoryTaskStore(), agent_card=card)
    app = Starlette(routes=create_agent_card_routes(card) + create_jsonrpc_routes(handler, "/"))

    async def door(scope: Any, receive: Any, send: Any) -> None:
        await (Response(status_code=made.status) if made.status and scope.get("method") == "POST" else app)(
            scope, receive, send
        )

    async with serving(door, listening):
        yield made


async def test_only_who_was_asked_answers_and_abandoned_tasks_end(
    archive: Archive, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with two_nodes() as (host, other):
        await host.import_a2a(archive.url)
        await eventually(lambda: bool(other.agents()), NEVER_S)
        assert await host.call("work", "delete") == "Really?" and archive.cancelled == ["delete"]
        assert await host.call("work", "yes") == "new: yes"
        mine = Conversation("chat")
        assert await host.call("work", "delete", conversation=mine) == "Really?"
        assert await other.call("work", "yes", conversation=Conversation("chat")) == "new: yes"
        assert await host.call("work", "yes", conversation=Conversation()) == "new: yes"
        assert await host.call("other", "yes", conversation=mine) == "new: yes"

        archive.status = 401  # the question outlasts this
        with pytest.raises(HandlerFailed, match="401"):
            await host.call("work", "yes", conversation=mine)
        await becomes(other, "disconnected", "401")
        archive.status = 0
        await becomes(other, "active")
        assert await other.call("work", "yes", conversation=mine) == "deleted: yes"

        seen = asyncio.Event()
        take = ReplyBuilder.take
        monkeypatch.setattr(ReplyBuilder, "take", lambda *given: (take(*given), seen.set()))
        abandoned = asyncio.ensure_future(other.call("work", "hang"))
        await seen.wait()
        abandoned.cancel()
        await eventually(lambda: archive.cancelled == ["delete", "hang"], NEVER_S)
