"""An answer reaches the task that asked, and a call that was not sent is refused, not failed."""

from __future__ import annotations

from typing import Any
from unittest.mock import AsyncMock

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")
pytest.importorskip("a2a", reason="needs gossamer[a2a]")

from a2a.types import AgentCard

from gossamer import Agent, Conversation, HandlerFailed, Node, ProvidersBusy, TaskContext
from gossamer.mesh.integrations.a2a.backend import A2ABackend
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.gateway.backends.base import Turn, parts_of
from tests.mesh.integrations.gateway.agents import ANY
from tests.mesh.integrations.gateway.external_servers import web_server
from tests.mesh.integrations.gateway.test_imported_replies import Scripted, task


def node(name: str) -> Node:
    return Node(name, mesh=name, listen=ANY, discovery=False)


@pytest.mark.slow
async def test_an_answer_reaches_its_task_after_a_refusal_and_through_another_node() -> None:
    agent, started = Agent("shop"), list[str]()

    @agent.task("order")
    async def order(text: str, ctx: TaskContext) -> str:
        if text == "late":
            started.append(ctx.id)
            await ctx.ask("Sure?")
        count = await ctx.ask("How many?", returns=int)
        if not count:
            raise ValueError("none is too few")
        ctx.emit("counting")
        return f"{count} x {text}"

    async with node("far") as far, node("near") as near, node("other") as other:
        far.add(agent)
        async with A2AGateway(far) as gateway:
            for each in (near, other):
                await each.import_a2a(gateway.url, name="shop")
            with pytest.raises(ValueError, match="name="):
                await near.import_a2a(gateway.url, name="shop")
            backend = A2ABackend()
            for remote in (far.remote("shop"), near.remote("shop"), near.remote(gateway.url, backend=backend)):
                replies = [await remote.reply(each) for each in ("tea", "three", {"value": 3}, "3", "jam", "0")]
                assert [(each.text, each.asks, bool(each.error)) for each in replies] == [
                    ("How many?", True, False), ("", False, True), ("", False, True), ("3 x tea", False, False),
                    ("How many?", True, False), ("", False, True),
                ]  # fmt: skip
                assert (await remote.reply("late")).text == "Sure?"
                await far.task(started[-1]).answer("yes")  # so the next answer is late
                async for event in far.task(started[-1]).events():
                    if event.question == "How many?":
                        break
                assert "asks: How many?" in (await remote.reply("1")).error
                assert (await remote.reply("2")).text == "2 x late"
            await backend.close()

            talk = Conversation()
            for asking, answering in ((near, other), (near, other), (other, near)):
                assert await asking.call("order", "tea", conversation=talk) == "How many?"
                with pytest.raises(HandlerFailed):
                    await asking.call("order", "three", conversation=talk)
                assert await answering.call("order", "3", conversation=talk) == "3 x tea"
        with pytest.raises(ProvidersBusy, match=r"connection.*failed"):
            await near.call("order", "tea")


async def test_a_call_that_finds_no_mcp_server_is_refused() -> None:
    async with node("near") as near:
        async with web_server() as server:
            await near.import_mcp(f"{server.url}/mcp")
            assert await near.call("boil") == "hot"
        with pytest.raises(ProvidersBusy, match=r"connection.*failed"):
            await near.call("boil")


async def test_the_context_that_an_agent_names_is_used_from_then_on(monkeypatch: pytest.MonkeyPatch) -> None:
    sent = []

    class Naming(Scripted):
        close = AsyncMock()

        def send_message(self, request: Any) -> Any:
            sent.append((request.message.context_id, request.message.task_id))
            return super().send_message(request)

    asking = {"task": task("INPUT_REQUIRED", "When?")["task"] | {"contextId": "theirs"}}
    monkeypatch.setattr(
        "gossamer.mesh.integrations.a2a.backend.create_client", AsyncMock(return_value=Naming([asking]))
    )
    monkeypatch.setattr("a2a.client.A2ACardResolver.get_agent_card", AsyncMock(return_value=AgentCard()))
    backend = A2ABackend()
    connection = await backend.connect("http://127.0.0.1/agent")
    for skill in ("plan", "plan", "other"):
        await backend.send(connection, Turn(parts_of("tea"), "ours"), skill=skill)
    await backend.close()
    assert sent == [("ours", ""), ("theirs", "t"), ("theirs", "")]
