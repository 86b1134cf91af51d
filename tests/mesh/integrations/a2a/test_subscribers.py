"""``SubscribeToTask`` follows the stream of a capability, at any gateway."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import CancelTaskRequest, SubscribeToTaskRequest, TaskState
from a2a.utils.errors import InternalError, TaskNotFoundError, UnsupportedOperationError

from gossamer import Agent
from gossamer.mesh.extensions.agents.results import Marked
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.streams import StreamsExtension
from gossamer.mesh.integrations.gateway.base.task_owners import Scope
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.a2a.test_a2a import message
from tests.mesh.integrations.gateway.agents import two_nodes

TOKENS = {name * 8: Caller(name) for name in ("ada", "bob")}


@pytest.mark.parametrize("end", ["return", "cancel", "disconnect"])
@pytest.mark.parametrize("at", [0, 1], ids=["same gateway", "other gateway"])
async def test_subscribers_get_the_same_events_as_the_caller(at: int, end: str) -> None:
    agent, words = Agent("writer"), asyncio.Queue[str]()

    @agent.capability("write")
    async def write(text: str) -> AsyncGenerator[str]:
        yield text
        while word := await words.get():
            yield word

    async def connect(gateway: A2AGateway, name: str) -> Any:
        http = httpx.AsyncClient(headers={"authorization": f"Bearer {name * 8}"}, timeout=NEVER_S)
        opened.push_async_callback(http.aclose)
        return await opened.enter_async_context(await create_client(gateway.url, ClientConfig(httpx_client=http)))

    async with two_nodes(agent) as nodes, AsyncExitStack() as opened:
        gateways = [await opened.enter_async_context(A2AGateway(node, tokens=TOKENS)) for node in nodes]
        caller = await connect(gateways[0], "ada")
        client = await connect(gateways[at], "ada")
        stranger = await connect(gateways[at], "bob")
        sent = caller.send_message(message("one"))
        request = SubscribeToTaskRequest(id=(await anext(sent)).task.id)
        await anext(sent)
        with pytest.raises(TaskNotFoundError):
            await anext(stranger.subscribe(request))

        followed = client.subscribe(request)
        assert (await anext(followed)).task.artifacts[0].parts[0].text == "one"
        for word in ("two", "long" * 100_000):
            words.put_nowait(word)
            assert await anext(followed) == await anext(sent)

        late = client.subscribe(request)
        task = (await anext(late)).task
        assert "omitted" in task.metadata and task.artifacts[0].artifact_id == "output"
        await late.aclose()
        words.put_nowait("three")
        assert (await anext(followed)).artifact_update.artifact.parts[0].text == "three"

        if end == "return":
            words.put_nowait("")
        elif end == "cancel":
            await client.cancel_task(CancelTaskRequest(id=request.id))
        else:
            await sent.aclose()
        state = TaskState.TASK_STATE_COMPLETED if end == "return" else TaskState.TASK_STATE_CANCELED
        assert [event.status_update.status.state async for event in followed] == [state]
        with pytest.raises(UnsupportedOperationError, match="has ended"):
            await anext(client.subscribe(request))
        await sent.aclose()


@pytest.mark.parametrize("at", [0, 1], ids=["same node", "other node"])
async def test_a_subscriber_that_falls_behind_gets_an_error_and_delays_no_stream(at: int) -> None:
    async def items() -> AsyncGenerator[Marked]:
        for _ in range(20):
            yield Marked("x" * (1 << 20), False)

    async with two_nodes(Agent("idle")) as nodes:
        sent = StreamsExtension.of(nodes[0]).run(Scope(), "context", items(), {})
        followed = StreamsExtension.of(nodes[at]).follow(Scope(), (await anext(sent)).id)
        await anext(followed)
        assert [event async for event in sent][-1].status.state == TaskState.TASK_STATE_COMPLETED
        with pytest.raises(InternalError, match="behind"):
            _ = [event async for event in followed]
