"""A client gets the delay of a rate limit as data of an ``InternalError``."""

from __future__ import annotations

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from google.protobuf.json_format import MessageToDict

from gossamer import Agent, Node, RetryAfter
from gossamer.a2a import A2AGateway
from tests.mesh.integrations.a2a.test_a2a import message


@pytest.mark.parametrize("binding", ["JSON-RPC", "REST"])
@pytest.mark.parametrize("is_shared", [False, True])
async def test_the_error_has_the_delay_of_a_rate_limit(binding: str, is_shared: bool) -> None:
    async def metadata() -> dict[str, str]:
        params = MessageToDict(message("tea", skill="ask"))
        if binding == "REST":
            error = (await http.post("/message:send", json=params)).json()["error"]
            assert error["code"] == 500
            return error["details"][0].get("metadata", {})
        request = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
        error = (await http.post("/", json=request)).json()["error"]
        assert error["code"] == -32603
        return error["data"][0].get("metadata", {})

    agent = Agent("model")

    @agent.capability("ask")
    async def ask(text: str) -> str:
        raise RetryAfter(3600, shared=is_shared)

    async with (
        Node(listen="127.0.0.1:0", discovery=False) as node,
        A2AGateway(node) as gateway,
        httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}) as http,
    ):
        node.add(agent)
        raised = await metadata()
        refused = await metadata()
    if is_shared:
        assert raised == {"cause": "RATE_LIMITED", "retryAfterSeconds": "3600"}
        assert refused["cause"] == "RATE_LIMITED" and 0 < float(refused["retryAfterSeconds"]) <= 3600
    else:
        assert raised == refused == {}
