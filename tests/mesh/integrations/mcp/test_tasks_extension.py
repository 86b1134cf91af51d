"""MCP's tasks extension and keys, with the official client: a task is followed, answered and canceled by its id."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any, Literal

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import mcp_types as types
from mcp import Client, MCPError
from mcp.client.extension import ClientExtension, ResultClaim
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client

from gossamer import Agent, Fatal, Node, Part, TaskContext
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import ANY, two_nodes
from tests.mesh.integrations.mcp.test_mcp_tasks import reachable, text

TOKENS = {"a" * 20: Caller("ada"), "b" * 20: Caller("bob")}
ADA, BOB = TOKENS


class Created(types.Result):
    result_type: Literal["task"]
    task_id: str
    status: str
    created_at: datetime
    last_updated_at: datetime
    ttl_ms: int | None


class Polled(Created):
    result_type: Literal["complete"]
    status_message: str = ""
    input_requests: dict[str, types.ElicitRequest] | None = None
    result: types.CallToolResult | None = None


class TaskRequest(types.Request[dict[str, Any], str]):
    name_param = "taskId"


class Tasks(ClientExtension):
    identifier = "io.modelcontextprotocol/tasks"

    def claims(self) -> list[Any]:
        async def resolve(created: Created, _: Any) -> types.CallToolResult:
            return types.CallToolResult(content=[types.TextContent(text=created.task_id)])

        return [ResultClaim(result_type="task", model=Created, resolve=resolve)]


@dataclass
class Poller:
    """A client with the extension, whose calls of tasks return their id."""

    client: Client

    async def start(self, tool: str, arguments: Any = None, key: Any = None) -> str:
        result = await self.client.call_tool(tool, arguments, meta=None if key is None else {"gossamer.key": key})
        assert not result.is_error, result
        return text(result)

    async def send(self, method: str, id: str, returns: Any = types.Result, **params: Any) -> Any:
        request = TaskRequest(method=f"tasks/{method}", params={"taskId": id, **params})
        return await self.client.session.send_request(request, returns)

    async def until(self, id: str, status: str) -> Polled:
        async with asyncio.timeout(NEVER_S):
            while (task := await self.send("get", id, Polled)).status != status:
                assert task.status in ("working", "input_required"), task
                await asyncio.sleep(0.01)
        return task

    async def question(self, id: str) -> tuple[str, Any]:
        ((key, request),) = (await self.until(id, "input_required")).input_requests.items()
        return key, request.params

    async def fill(self, id: str, key: str, action: str = "accept", **content: Any) -> None:
        await self.send("update", id, inputResponses={key: {"action": action, "content": content}})


@asynccontextmanager
async def connect(url: str, token: str = ADA) -> AsyncIterator[Poller]:
    async with (
        create_mcp_http_client({"authorization": f"Bearer {token}"}) as http,
        Client(streamable_http_client(url, http_client=http), extensions=[Tasks()]) as client,
    ):
        yield Poller(client)


@dataclass
class Amount:
    cents: int

    def __post_init__(self) -> None:
        if self.cents > 100:
            raise ValueError("at most 100")


def shop(runs: list[str]) -> Agent:
    agent = Agent("shop")

    @agent.task("order")
    async def order(item: str, ctx: TaskContext) -> dict[str, int]:
        await ctx.once("charge", runs.append, item)
        ctx.emit(Part(url="https://example.org/receipt.pdf"))
        return {item: (await ctx.ask("How much?", returns=Amount)).cents}

    @agent.task("add")
    async def add(ctx: TaskContext) -> int:
        return sum(await ctx.ask("Which?", returns=list[int]))

    @agent.task("both")
    async def both(ctx: TaskContext) -> str:
        return "".join(await asyncio.gather(ctx.ask("First?"), ctx.ask("Second?")))

    @agent.task("brew")
    async def brew(ctx: TaskContext) -> None:
        ctx.progress(0.5, "boiling")
        await asyncio.Event().wait()

    @agent.task("spill")
    async def spill(ctx: TaskContext) -> None:
        raise Fatal("out of tea")

    @agent.capability("who")
    async def who() -> str:
        return "shop"

    return agent


@pytest.fixture
def runs() -> list[str]:
    return []


@pytest.fixture
async def node(runs: list[str]) -> AsyncIterator[Node]:
    async with Node("host", mesh="gateway-tests", listen=ANY, discovery=False) as node:
        node.add(shop(runs))
        yield node


@pytest.fixture
async def url(node: Node) -> AsyncIterator[str]:
    async with MCPGateway(node, tokens=TOKENS) as gateway:
        yield gateway.url


async def check_questions(client: Poller) -> None:
    id = await client.start("order", {"item": "tea"})
    key, form = await client.question(id)
    assert (form.message, [*form.requested_schema["properties"]]) == ("How much?", ["cents"])
    for action, content, words in [
        ("accept", {"cents": "many"}, "expects another type"),
        ("accept", {"cents": 5, "tip": 1}, "'tip' is not one of the fields"),
        ("decline", {}, "declined"),
        ("shrug", {}, "not valid"),
    ]:
        with pytest.raises(MCPError, match=words) as refused:
            await client.fill(id, key, action, **content)
        assert refused.value.code == types.INVALID_PARAMS
    await client.fill(id, "never issued", cents=1)
    assert (await client.question(id))[0] == key

    await client.fill(id, key, cents=500)  # only the task's own validator refuses that
    second_key, form = await client.question(id)
    assert second_key != key and "at most 100" in form.message
    await client.fill(id, key, cents=1)
    await client.fill(id, second_key, cents=99)
    result = (await client.until(id, "completed")).result
    assert result.structured_content == {"tea": 99} and "receipt.pdf" in str(result.content)
    await client.fill(id, second_key, cents=2)
    await client.send("cancel", id)
    assert (await client.until(id, "completed")).result == result


async def check_ends(client: Poller) -> None:
    id = await client.start("brew")
    async with asyncio.timeout(NEVER_S):
        while (await client.until(id, "working")).status_message != "boiling":  # noqa: ASYNC110 - a client polls
            await asyncio.sleep(0.01)
    await client.send("cancel", id)
    assert (await client.until(id, "cancelled")).result is None
    failed = (await client.until(await client.start("spill"), "completed")).result
    assert failed.is_error and "out of tea" in text(failed)
    for method, params in (("get", {}), ("update", {"inputResponses": {}}), ("cancel", {})):
        with pytest.raises(MCPError) as unknown:
            await client.send(method, "0" * 32, **params)
        assert unknown.value.code == types.INVALID_PARAMS


async def check_keys(client: Poller, runs: list[str]) -> None:
    ids = await asyncio.gather(*(client.start("order", {"item": "cake"}, "order-1") for _ in range(3)))
    assert len({*ids}) == 1
    await client.fill(ids[0], (await client.question(ids[0]))[0], cents=3)
    await client.until(ids[0], "completed")
    assert await client.start("order", {"item": "cake"}, "order-1") == ids[0]
    taken = await client.client.call_tool("order", {"item": "pie"}, meta={"gossamer.key": "order-1"})
    assert taken.is_error and f"the key 'order-1' belongs to the task {ids[0]}" in text(taken)
    for key in ("", 1, "x" * 257):
        invalid = await client.client.call_tool("order", {"item": "pie"}, meta={"gossamer.key": key})
        assert invalid.is_error and "must be a string" in text(invalid)
    assert runs.count("cake") == 1 and "pie" not in runs


async def test_a_client_answers_the_questions_of_a_task(url: str) -> None:
    async with connect(url) as client:
        assert Tasks.identifier in client.client.server_capabilities.extensions
        assert await client.start("who") == "shop"
        await check_questions(client)


async def test_a_client_sees_progress_and_each_kind_of_end(url: str) -> None:
    async with connect(url) as client:
        await check_ends(client)


async def test_a_repeated_call_with_a_key_starts_no_second_task(url: str, runs: list[str]) -> None:
    async with connect(url) as client:
        await check_keys(client, runs)


@pytest.mark.slow
async def test_stdio_has_the_extension_and_keys(node: Node, runs: list[str], tmp_path: Path) -> None:
    async with reachable(node, tmp_path) as command:
        async with Client(command, extensions=[Tasks()]) as client:
            await check_questions(Poller(client))
            await check_ends(Poller(client))
            await check_keys(Poller(client), runs)
            id = await Poller(client).start("both")
        async with Client(command, extensions=[Tasks()]) as client:
            await Poller(client).until(id, "input_required")


async def test_an_answer_without_a_form_is_json_in_a_text_field(url: str) -> None:
    async with connect(url) as client:
        id = await client.start("add")
        key, form = await client.question(id)
        assert '"array"' in form.requested_schema["properties"]["answer"]["description"]
        with pytest.raises(MCPError, match="no field 'numbers'"):
            await client.fill(id, key, numbers="[1]")
        await client.fill(id, key, answer="[1, 2.0]")
        assert (await client.until(id, "completed")).result.structured_content == {"result": 3}


async def test_several_questions_are_answered_in_any_order_or_by_the_answer_tool(url: str, node: Node) -> None:
    async with connect(url) as client:
        id = await client.start("both")
        task = node.task(id)
        await anext(event async for event in task.events() if event.question == "Second?")
        requests = (await client.until(id, "input_required")).input_requests
        keys = {request.params.message: key for key, request in requests.items()}
        await client.fill(id, keys["Second?"], answer="b")
        assert (await client.question(id))[0] == keys["First?"]
        assert await client.start("answer_task", {"task": id, "answer": "a"}) == id
        assert text((await client.until(id, "completed")).result) == "ab"


async def test_an_answer_counts_while_its_task_has_no_worker(runs: list[str]) -> None:
    async with two_nodes(shop(runs)) as (worker, node), MCPGateway(node) as gateway, connect(gateway.url) as client:
        id = await client.start("order", {"item": "tea"})
        key, _ = await client.question(id)
        await worker.stop()
        await client.fill(id, key, cents=7)
        node.add(shop(runs))
        assert (await client.until(id, "completed")).result.structured_content == {"tea": 7}


async def test_any_gateway_serves_a_task_but_only_to_its_caller(runs: list[str]) -> None:
    async with two_nodes(shop(runs)) as nodes, AsyncExitStack() as opened:
        async with MCPGateway(nodes[0], tokens=TOKENS) as gateway, connect(gateway.url) as ada:
            id = await ada.start("order", {"item": "tea"}, "order-1")
            key, _ = await ada.question(id)
        members = await nodes[0].submit("order", {"item": "pie"}, key="order-1")
        gateway = await opened.enter_async_context(MCPGateway(nodes[1], tokens=TOKENS))
        ada, bob = [await opened.enter_async_context(connect(gateway.url, token)) for token in TOKENS]
        responses = {key: {"action": "accept", "content": {"cents": 1}}}
        for foreign in (id, members.id):
            for method, params in (("get", {}), ("update", {"inputResponses": responses}), ("cancel", {})):
                with pytest.raises(MCPError, match="there is no task"):
                    await bob.send(method, foreign, **params)
        assert await bob.start("order", {"item": "jam"}, "order-1") not in (id, members.id)
        assert await ada.start("order", {"item": "tea"}, "order-1") == id
        await ada.fill(id, key, cents=2)
        assert (await ada.until(id, "completed")).result.structured_content == {"tea": 2}
        await eventually(lambda: sorted(runs) == ["jam", "pie", "tea"])


@pytest.mark.parametrize("mode", ["auto", "legacy"])
async def test_a_client_without_the_extension_waits_and_has_keys(node: Node, runs: list[str], mode: str) -> None:
    async with MCPGateway(node) as gateway, Client(gateway.url, mode=mode) as client:
        calls = [await client.call_tool("order", {"item": "tea"}, meta={"gossamer.key": "1"}) for _ in range(2)]
        assert text(calls[0]).startswith("The task asks") and calls[0] == calls[1] and runs == ["tea"]
        with pytest.raises(MCPError) as lacking:
            await Poller(client).send("get", "any")
        assert lacking.value.code == types.MISSING_REQUIRED_CLIENT_CAPABILITY
