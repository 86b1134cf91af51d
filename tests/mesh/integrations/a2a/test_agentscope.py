"""AgentScope's agent for A2A, as it is installed: a conversation, a stream, and a task that is called off."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("agentscope", reason="needs agentscope")

import httpx
from a2a.client import A2ACardResolver, create_client
from a2a.types import CancelTaskRequest, ListTasksRequest
from agentscope.agent import A2AAgent
from agentscope.message import UserMsg

from gossamer import Agent, TaskContext
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from tests.mesh.integrations.gateway.agents import two_nodes


def planner() -> Agent:
    agent = Agent("planner")

    @agent.task("plan")
    async def plan(text: str, ctx: TaskContext) -> str:
        """Plan a day."""
        for word in ("thinking", " hard"):
            ctx.emit(word)
        if text == "for ever":
            await asyncio.Event().wait()
        return f"{text} at {await ctx.ask('When?')}"

    @agent.capability("count")
    async def count() -> int:
        """Another skill: AgentScope cannot say which one it means, but its address can."""
        return 1

    return agent


@pytest.fixture
async def urls() -> AsyncIterator[list[str]]:
    async with two_nodes(planner()) as (one, other), A2AGateway(one) as first, A2AGateway(other) as second:
        yield [first.url, second.url]


async def talk(url: str, state: Any = None) -> Any:
    """AgentScope's side of a conversation; ``state`` continues one."""
    async with httpx.AsyncClient() as http:
        return A2AAgent(await A2ACardResolver(http, f"{url}/agents/planner/skills/plan").get_agent_card(), state=state)


def text_of(reply: Any) -> list[str]:
    return [each.text for each in reply.content]


async def test_a_conversation_goes_on_at_the_other_gateway(urls: Any) -> None:
    async with await talk(urls[0]) as agent:
        reply = await agent.reply(UserMsg("ada", "tea"))
        assert text_of(reply) == ["thinking hard", "When?"]
        state = agent.state
    async with await talk(urls[1], state) as agent:
        reply = await agent.reply(UserMsg("ada", "noon"))
        assert text_of(reply) == ["tea at noon"]
        assert text_of(await agent.reply(UserMsg("ada", "coffee")))[-1] == "When?"


async def test_a_task_that_is_called_off_ends_the_reply(urls: Any) -> None:
    async with await talk(urls[0]) as agent, await create_client(urls[1]) as other:
        seen = []
        async for event in agent.reply_stream(UserMsg("ada", "for ever"), yield_final_msg=True):
            seen.append(event)
            if getattr(event, "delta", "").endswith("hard"):
                (task,) = (await other.list_tasks(ListTasksRequest())).tasks
                await other.cancel_task(CancelTaskRequest(id=task.id))
        assert seen[-1].finished_reason == "interrupted"
