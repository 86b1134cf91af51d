"""Imported servers that report a rate limit."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from gossamer import Agent, HandlerFailed, ProvidersBusy, RetryAfter
from gossamer.a2a import A2AGateway
from gossamer.mcp import MCPGateway
from gossamer.mesh.base.retry_hints import rate_limit_s
from gossamer.mesh.integrations.a2a import exchange
from gossamer.mesh.integrations.a2a.client import value_of
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.gateway.backends import imported
from gossamer.mesh.integrations.gateway.backends.base import NoEndpoint
from gossamer.mesh.integrations.gateway.http.retry_after import PAUSE_MAX_S, UNSTATED_S, asked_pause_s
from gossamer.sim import World
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.gateway.external_servers import web_server
from tests.mesh.integrations.gateway.test_imported_calls import BEGUN, WHOLE, Faulty, failure, node


@pytest.mark.parametrize(
    ("header", "pause_s"),
    [("12", 12), ("Sun, 06 Nov 1994 08:49:37 GMT", 0), ("1e9", PAUSE_MAX_S), ("nan", UNSTATED_S), ("", UNSTATED_S)],
)
def test_the_pause_of_a_header(header: str, pause_s: float) -> None:
    assert asked_pause_s(429, {"retry-after": header}) == pause_s


@pytest.mark.parametrize("path", ["mcp", "sse"])
async def test_a_limited_tool_pauses_and_keeps_its_connection(path: str) -> None:
    async with web_server() as server, node("near") as near:
        server.tools.append({"name": "pour", "inputSchema": {"type": "object"}})
        agent = await near.import_mcp(f"{server.url}/{path}")
        assert await near.call("boil", timeout=NEVER_S) == "hot"
        sessions = [*server.sessions]
        server.limits = ["3000"]
        with pytest.raises(HandlerFailed, match="HTTP 429") as raised:
            await near.call("boil", timeout=NEVER_S)
        assert rate_limit_s(raised.value) == 3000
        with pytest.raises(ProvidersBusy, match="rate limit"):
            await near.call("boil", timeout=NEVER_S)
        assert await near.call("pour", timeout=NEVER_S) == "hot"
        assert ([*server.sessions], agent.problem, server.calls) == (sessions, "", 2)


@pytest.mark.parametrize("path", ["mcp", "sse"])
async def test_an_import_waits_only_for_a_short_limit(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(imported, "PAUSE_S", 0.001)
    async with web_server() as server, node("near") as near:
        server.limits = ["3000"] * 9
        with pytest.raises(NoEndpoint, match="HTTP 429"):
            await near.import_mcp(f"{server.url}/{path}")
        assert len(server.limits) == 8, "no further request was sent"
        server.limits = ["0"] * 2
        await near.import_mcp(f"{server.url}/{path}")
        server.limits = ["0"] * 2  # for the connection that stays
        assert await near.call_each("boil", [{}], timeout=NEVER_S) == ["hot"]


@asynccontextmanager
async def limited_agent(binding: str, *, streams: bool) -> AsyncIterator[str]:
    async def serve(request: web.BaseRequest) -> web.Response:
        if request.method != "GET":
            return web.json_response({"error": {"code": 429}}, status=429, headers={"Retry-After": "3000"})
        way = {"url": f"http://{request.host}", "protocolBinding": binding, "protocolVersion": "1.0"}
        card = {"name": "painter", "supportedInterfaces": [way], "capabilities": {"streaming": streams}}
        return web.json_response(card | {"skills": [{"id": "paint"}]})

    async with RawTestServer(serve) as server:
        yield f"http://127.0.0.1:{server.port}"


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON"])
async def test_a_limited_skill_pauses_and_stays_connected(binding: str, streams: bool) -> None:
    async with limited_agent(binding, streams=streams) as url, node("near") as near:
        agent = await near.import_a2a(url)
        with pytest.raises(HandlerFailed, match="HTTP 429") as raised:
            await near.call("paint", "a cat", timeout=NEVER_S)
        assert (rate_limit_s(raised.value), agent.problem) == (3000, "")


@pytest.mark.parametrize("protocol", ["a2a", "mcp"])
async def test_the_limit_of_a_function_passes_through_a_gateway_and_an_import(protocol: str) -> None:
    agent = Agent("model")

    @agent.capability("limited")
    async def limited(text: str) -> str:
        raise RetryAfter(3000, shared=True)

    @agent.capability("stream")
    async def stream(text: str) -> AsyncIterator[str]:
        yield await limited(text)

    @agent.capability("broken")
    async def broken(text: str) -> str:
        raise RetryAfter(3000)

    async with node("far") as far, (A2AGateway if protocol == "a2a" else MCPGateway)(far) as gateway:
        far.add(agent)
        load = far.import_a2a if protocol == "a2a" else far.import_mcp
        copy = await load(gateway.url, name="copy", namespace="imported")
        pauses = {"limited": 3000, "broken": None}
        if protocol == "mcp":  # over A2A, a stream ends as a failed task, which has only a text
            pauses["stream"] = 3000
        for name, pause_s in pauses.items():
            with pytest.raises(HandlerFailed) as raised:
                await far.call(name, {"text": "tea"}, namespace="imported", timeout=NEVER_S)
            assert (rate_limit_s(raised.value), copy.problem) == (pause_s, ""), name


def test_polls_wait_as_asked_for_longer_than_an_outage(world: World) -> None:
    def error(status: int) -> Exception:
        response = httpx.Response(status, headers={"Retry-After": "45"})
        return failure(httpx.HTTPStatusError("", request=httpx.Request("POST", "http://127.0.0.1"), response=response))

    async def turn() -> Any:
        builder = ReplyBuilder(None)
        await exchange.exchange(Faulty([BEGUN], WHOLE, error(429), error(429), error(503)), None, builder)
        return value_of(builder.reply())

    began = world.now
    assert world.run(turn(), within=200) == "42"
    assert world.now - began == pytest.approx(90, abs=2)
