"""Agents of the mesh as tools, seen by the official client."""

from __future__ import annotations

import asyncio
import base64
import json
import re
from collections.abc import AsyncIterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import mcp_types as types
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client

from gossamer import Agent, Node, Part, TaskContext
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.extensions.agents.large_values import VALUE_BYTES_MAX
from gossamer.mesh.extensions.http.admission import Limits
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.gateway.base.mesh_access import Offer
from gossamer.mesh.integrations.gateway.base.values import with_parts
from gossamer.mesh.integrations.mcp.content import from_result, to_result
from gossamer.mesh.integrations.mcp.names import Target, ToolNames
from gossamer.mesh.integrations.mcp.server import MCPGateway
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import two_nodes, worker

TOKEN = "0123456789abcdef"
SLEEP = "sleep_well_5aead2"


@pytest.fixture
async def nodes() -> AsyncIterator[tuple[Node, Node, list[str]]]:
    agent, log = worker()
    async with two_nodes(agent) as (host, access):
        yield host, access, log


@pytest.mark.parametrize("mode", ["auto", "legacy"])
async def test_every_capability_is_a_tool(nodes: Any, mode: str) -> None:
    async with MCPGateway(nodes[1]) as gateway, Client(gateway.url, mode=mode) as client:
        tools = {each.name: each for each in (await client.list_tools()).tools}
        assert [*tools] == ["count", "draw", "fail", "remember", SLEEP, "translate"]
        translate = tools["translate"]
        assert translate.description == "Translate a text."
        assert translate.input_schema["properties"]["text"] == {"type": "string"}
        assert translate.input_schema["required"] == ["text"]
        assert tools[SLEEP].title == "sleep well"

        answer = await client.call_tool("translate", {"text": "tea"})
        assert (answer.content[0].text, answer.structured_content) == ("tea in en", {"result": "tea in en"})
        picture = (await client.call_tool("draw")).content
        assert [each.type for each in picture] == ["text", "image"]

        wrong = await client.call_tool("translate", {"text": 3})
        assert wrong.is_error and "$.text" in wrong.content[0].text
        failed = await client.call_tool("fail", {"why": "out of tea"})
        assert failed.is_error and "out of tea" in failed.content[0].text
        with pytest.raises(MCPError, match=r"list.*tools"):
            await client.call_tool("nothing")


async def test_a_stream_reports_its_items_as_progress(nodes: Any) -> None:
    seen = []

    async def look(done: float, total: float | None, message: str | None) -> None:
        if message:  # not a heartbeat
            seen.append((done, message))

    async with MCPGateway(nodes[1]) as gateway, Client(gateway.url) as client:
        answer = await client.call_tool("count", {"n": 3}, progress_callback=look)
    assert answer.structured_content == {"result": [1, 2, 3]}
    assert seen == [(1.0, "1"), (2.0, "2"), (3.0, "3")]


async def test_a_call_that_is_called_off_ends_at_the_agent(nodes: Any) -> None:
    _, access, log = nodes
    async with MCPGateway(access) as gateway, Client(gateway.url) as client:
        calling = asyncio.create_task(client.call_tool(SLEEP))
        await eventually(lambda: log == ["asleep"])
        calling.cancel()
        await eventually(lambda: log == ["asleep", "awake"])


async def test_a_task_reports_progress_and_asks() -> None:
    agent = Agent("planner")

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        """Plan a day."""
        ctx.progress(0.5, "thinking")
        when = await ctx.ask("When?")
        return f"{text} at {when}"

    seen = []

    async def look(done: float, total: float | None, text: str | None) -> None:
        seen.append((done, total, text))

    async with two_nodes(agent) as (_, access), MCPGateway(access) as gateway, Client(gateway.url) as client:
        assert [each.name for each in (await client.list_tools()).tools] == ["plan", "answer_task"]

        async def begin() -> dict[str, Any]:
            asked = (await client.call_tool("plan", {"text": "tea"}, progress_callback=look)).content[0].text
            assert asked.startswith("The task asks: When?\n")
            return json.loads(asked[asked.index("{") :])

        told = await begin()
        assert (0.5, 1.0, "thinking") in seen
        answer = await client.call_tool("answer_task", {**told, "answer": "noon"})
        assert answer.content[0].text == "tea at noon"
        again = await client.call_tool("answer_task", {**told, "answer": "two"})
        assert again.is_error


async def test_clients_hear_of_new_tools_in_their_namespace(nodes: Any) -> None:
    host, access, _ = nodes
    late = Agent("late", namespace="team-b")

    @late.capability("arrive")
    async def arrive() -> str:
        return "here"

    async with (
        MCPGateway(access, tokens={TOKEN: Caller("bob", "team-b")}) as gateway,
        create_mcp_http_client(headers={"authorization": f"Bearer {TOKEN}"}) as http,
        Client(streamable_http_client(gateway.url, http_client=http)) as client,
        client.listen(tools_list_changed=True) as changes,
    ):  # fmt: skip
        host.add(late)
        async with asyncio.timeout(30):
            await anext(aiter(changes))
        assert "arrive" in {each.name for each in (await client.list_tools()).tools}


async def test_a_token_opens_its_namespace_only(nodes: Any) -> None:
    _, access, _ = nodes
    tokens = {TOKEN: Caller("ada"), TOKEN + "2": Caller("bob", "team-b")}
    async with MCPGateway(access, tokens=tokens) as gateway:
        for token, count in ((TOKEN, 6), (TOKEN + "2", 0)):
            async with (
                create_mcp_http_client(headers={"authorization": f"Bearer {token}"}) as http,
                Client(streamable_http_client(gateway.url, http_client=http)) as client,
            ):
                assert len((await client.list_tools()).tools) == count
        with pytest.raises(ExceptionGroup):
            async with Client(gateway.url) as client:
                await client.list_tools()


async def test_another_address_needs_tokens_or_a_word(nodes: Any) -> None:
    with pytest.raises(ValueError, match="tokens"):
        MCPGateway(nodes[1], "0.0.0.0:0")
    with pytest.raises(ValueError, match="cannot be combined"):
        MCPGateway(nodes[1], tokens={TOKEN: Caller("ada")}, no_auth=True)
    assert MCPGateway(nodes[1], "0.0.0.0:0", no_auth=True).is_known is False


async def test_large_values_pass_both_ways_up_to_the_limit() -> None:
    agent = Agent("mirror")

    async def echo(file: Part, times: int) -> Part:
        return Part(raw=(file.raw or b"") * times, media_type="image/png")

    async def each(file: Part, times: int) -> AsyncIterator[Part]:
        for _ in range(times):
            yield await echo(file, 1)

    agent.capability("call")(echo)
    agent.capability("stream")(each)
    agent.task("task")(echo)
    large, too_large = (base64.b64encode(bytes(VALUE_BYTES_MAX - less)).decode() for less in (100, 0))
    limits = Limits(requests_per_s=100)  # the other limits stay those of a gateway without the option
    async with (
        two_nodes(agent) as (_, access), MCPGateway(access, limits=limits) as gateway,
        Client(streamable_http_client(gateway.url, max_sse_event_size=None)) as client,
    ):  # fmt: skip
        for tool in ("call", "stream", "task"):
            (picture,) = (await client.call_tool(tool, {"file": {"raw": large}, "times": 1})).content
            assert picture.data == large
            for raw, times, what in ((too_large, 1, "the arguments"), (large[:2_000_000], 3, "")):
                refused = await client.call_tool(tool, {"file": {"raw": raw}, "times": times})
                assert refused.is_error and re.search(f"{what}.* limit of 4 MiB", refused.content[0].text)


async def test_tools_with_awkward_names_are_listed_once_and_reached() -> None:
    def agent_with(name: str, *functions: str) -> Agent:
        agent = Agent(name)
        for each in functions:
            agent.capability(each, idempotent=each == "review")(lambda words=f"{name}: {each}": words)
        return agent

    sales, legal = agent_with("sales", "review", "answer_task", "files.read", "a b"), agent_with("legal", "review")

    @legal.task("ask")
    async def ask(ctx: TaskContext) -> str:
        return await ctx.ask("Well?")

    async with two_nodes(sales, legal) as (_, access), MCPGateway(access) as gateway, Client(gateway.url) as client:
        tools = {each.title or each.name: each for each in (await client.list_tools()).tools}
        for name, words in (
            *((tools[f"{each}/review"].name, f"{each}: review") for each in ("sales", "legal") * 4),
            (tools["files.read"].name, "sales: files.read"),
            ("answer_task", "sales: answer_task"),
        ):
            assert (await client.call_tool(name)).content[0].text == words
        assert [tools[each].annotations.idempotent_hint for each in ("review", "a b", "ask")] == [True, False, False]

        asked = (await client.call_tool("ask")).content[0].text
        name, arguments = re.findall(r"call (\S+) with (.*)", asked)[0]
        assert name in tools
        assert (await client.call_tool(name, {**json.loads(arguments), "answer": "yes"})).content[0].text == "yes"


words = st.sampled_from(["a", "a b", "a.b", "a_b", "é", "x" * 64, "y." * 32, "sleep well", SLEEP, "answer_task"])


@given(st.dictionaries(words, st.lists(words, unique=True, min_size=1, max_size=3)))
def test_names_are_strict_unique_and_stable(agents: dict[str, list[str]]) -> None:
    offers = {name: Offer(name, agents=tuple(each)) for name, each in agents.items()}
    names = ToolNames(offers)
    wanted = [Target(name, agent) for name, each in agents.items() for agent in ["", *each * (len(each) > 1)]]
    assert sorted(names.tools.values()) == sorted(wanted) and names.answer not in names.tools
    assert all(re.fullmatch(r"[a-zA-Z0-9_-]{1,64}", each) for each in (*names.tools, names.answer))
    for name, target in names.tools.items():
        alone = ToolNames({target.function: offers[target.function]})
        assert alone.find(name) == target or (target.function == "sleep well" and SLEEP in offers)


def test_a_picture_beside_data_arrives_and_is_offered_again_as_both() -> None:
    schema = {"type": "object", "properties": {"width": {"type": "integer"}}}
    picture = types.ImageContent(data="cG5n", mime_type="image/png")
    value = plain(from_result(types.CallToolResult(content=[picture], structured_content={"width": 640}), schema))
    assert (value[0]["raw"], value[1]["data"]) == (b"png", {"width": 640})
    again = to_result(with_parts(value, True, schema), schema)
    assert (again.content[0], again.structured_content) == (picture, {"width": 640})
