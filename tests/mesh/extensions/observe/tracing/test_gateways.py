"""A request to a gateway continues the trace of its client."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.integrations.gateway.http.request_spans import request_span
from tests.mesh.extensions.observe.tracing.support import ancestry, trace_of
from tests.mesh.integrations.gateway.agents import two_nodes

TRACEPARENTS = [f"00-{digit * 32}-b7ad6b7169203331-01" for digit in "abcd"]
CALL = "call shout > request default/echo/shout > handle default/echo/shout @host"


@pytest.fixture
async def node() -> AsyncIterator[Any]:
    agent = Agent("echo")

    @agent.capability("shout")
    async def shout(text: str) -> str:
        return text.upper()

    @agent.task("plan")
    async def plan(ctx: TaskContext, text: str) -> str:
        return await ctx.step("think", str.upper, text)

    async with two_nodes(agent) as (_, door):
        yield door


async def test_a2a(node: Any) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from gossamer.a2a import A2AGateway

    cases = (("shout", TRACEPARENTS[0], CALL), ("plan", TRACEPARENTS[1], "task plan > step think @host"))
    async with A2AGateway(node) as gateway, aiohttp.ClientSession(headers={"A2A-Version": "1.0"}) as http:
        for number, (skill, traceparent, below) in enumerate((*cases, ("shout", "00-invalid", CALL))):
            message = {"messageId": str(number), "role": "ROLE_USER", "parts": [{"text": "tea"}]}
            url, headers = f"{gateway.url}/agents/echo/skills/{skill}/message:send", {"traceparent": traceparent}
            async with http.post(url, json={"message": message}, headers=headers) as response:
                assert "TEA" in await response.text()
            trace = await trace_of(node, response.headers["traceresponse"])
            assert (trace["trace_id"] in traceparent) == (traceparent in TRACEPARENTS)
            assert ancestry(trace["spans"])[-1] == f"gateway a2a POST > {below}"
            assert trace["spans"][0]["attributes"]["http.response.status_code"] == 200


async def test_several_lines_of_tracestate_are_one_list(node: Any) -> None:
    span = request_span(node, "GET", [("tracestate", "a=1"), ("traceparent", TRACEPARENTS[0]), ("tracestate", "b=2")])
    assert span is not None and span.state == "a=1,b=2"


async def test_a2a_over_grpc(node: Any) -> None:
    grpc = pytest.importorskip("grpc", reason="needs gossamer[a2a-grpc]")
    from a2a.types import Message, Part, Role, SendMessageRequest
    from a2a.types.a2a_pb2_grpc import A2AServiceStub

    from gossamer.a2a import A2AGateway

    message = Message(message_id="1", role=Role.ROLE_USER, parts=[Part(text="tea")], metadata={"skill": "shout"})
    async with A2AGateway(node, grpc="127.0.0.1:0") as gateway, grpc.aio.insecure_channel(gateway.grpc_address) as to:
        metadata = [("traceparent", TRACEPARENTS[0])]
        await A2AServiceStub(to).SendMessage(SendMessageRequest(message=message), metadata=metadata)
    assert ancestry((await trace_of(node, TRACEPARENTS[0]))["spans"])[-1] == f"gateway a2a SendMessage > {CALL}"


async def test_mcp(node: Any) -> None:
    mcp = pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from gossamer.mcp import MCPGateway
    from gossamer.mesh.extensions.observe.tracing.control import ListTraces

    async with MCPGateway(node) as gateway:
        for mode, traceparent in zip(("auto", "legacy"), TRACEPARENTS, strict=False):
            async with mcp.Client(gateway.url, mode=mode) as client:
                await client.call_tool("shout", {"text": "tea"}, meta={"traceparent": traceparent})
                await client.call_tool("shout", {"text": "tea"})
            assert ancestry((await trace_of(node, traceparent))["spans"])[-1] == f"tool shout > {CALL}"
    traces = [await trace_of(node, each["trace_id"]) for each in (await ListTraces().answer(node))["traces"]]
    assert [ancestry(each["spans"])[-1] for each in traces].count(f"gateway mcp POST > tool shout > {CALL}") == 2
