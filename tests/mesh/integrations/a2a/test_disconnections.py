"""A task outlasts its client's connection and its gateway, in each binding."""

import asyncio
from contextlib import AsyncExitStack
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.client import ClientConfig, create_client

from gossamer import Agent, Node, TaskContext
from gossamer.a2a import A2AGateway
from tests.mesh.integrations.a2a.test_a2a import answers, message
from tests.mesh.integrations.gateway.agents import ANY


@pytest.mark.parametrize("streaming", [True, False])
@pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON", "GRPC"])
async def test_a_task_continues_after_its_client_and_its_gateway_are_gone(binding: str, streaming: bool) -> None:
    channels: Any = pytest.importorskip("grpc.aio").insecure_channel if binding == "GRPC" else None
    agent, running, may_finish = Agent("shop"), asyncio.Queue[str](), asyncio.Event()

    @agent.task("order")
    async def order(text: str, ctx: TaskContext) -> str:
        if text == "ask":
            await ctx.ask("Sure?")
        running.put_nowait(ctx.id)
        await ctx.step("ship", may_finish.wait)
        return "shipped"

    async with Node(listen=ANY, discovery=False) as node:
        node.add(agent)
        ids = []
        async with AsyncExitStack() as opened:
            gateway = await opened.enter_async_context(A2AGateway(node, grpc=ANY if channels else None))
            config = ClientConfig(streaming, supported_protocol_bindings=[binding], grpc_channel_factory=channels)
            client = await opened.enter_async_context(await create_client(gateway.url, config))
            asking, *_ = await answers(client, message("ask"))
            for request in (message("tea", id="m2"), message("yes", id="m3", task_id=asking.id)):
                sending = asyncio.create_task(answers(client, request))
                ids.append(await running.get())
                sending.cancel()
                await asyncio.wait([sending])
        may_finish.set()
        assert [await node.task(id) for id in ids] == ["shipped"] * 2
