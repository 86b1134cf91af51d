"""Each handle checks the items of a plain answer only with ``strict=True``. Commands and gateways always do."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from functools import partial
from typing import Any

import pytest

from gossamer import Agent, Client, Node, NotAsked, TaskContext, TaskHandle
from gossamer.mesh.cli.input.own_client import answer_through
from gossamer.sim import World
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start
from tests.mesh.integrations.gateway.agents import ANY

UNFIT = ["a"]
FIT = [1]
REFUSAL = "expects another type"

with_and_without_strict = pytest.mark.parametrize(("options", "accepted"), [({"strict": True}, FIT), ({}, UNFIT)])


async def pick(ctx: TaskContext, text: str = "") -> Any:
    return await ctx.ask("Which?", returns=list[int])


def picker() -> Agent:
    agent = Agent("picker")
    define(agent)
    return agent


def define(agent: Agent) -> None:
    agent.task("pick")(pick)


async def answer_until_accepted(task: TaskHandle, options: dict[str, bool]) -> None:
    async with aclosing(task.events()) as events:
        async for event in events:
            if event.question:
                break
    try:
        await task.answer(UNFIT, **options)
    except NotAsked as refused:
        assert REFUSAL in str(refused)
        await task.answer(FIT, **options)


@with_and_without_strict
@pytest.mark.parametrize("caller", ["node", "client"])
def test_a_handle_honours_strict(world: World, caller: str, options: dict[str, bool], accepted: list) -> None:
    (member,) = start(world, 1, define)
    host = member if caller == "node" else connect(world, member)

    async def program() -> Any:
        task = await host.node.submit("pick")
        await answer_until_accepted(task, options)
        return await task

    assert world.run_in(host, program()) == accepted


@with_and_without_strict
def test_the_handle_of_a_child_honours_strict(world: World, options: dict[str, bool], accepted: list) -> None:
    def define_both(agent: Agent) -> None:
        define(agent)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> Any:
            child = await ctx.submit("pick")
            await ctx.step("answer", partial(answer_until_accepted, child, options))
            return await child

    (member,) = start(world, 1, define_both)
    task = world.run(member.node.submit("parent"))
    assert world.run(task.result()) == accepted


@with_and_without_strict
def test_a_blocking_handle_honours_strict(options: dict[str, bool], accepted: list) -> None:
    with Node(listen=ANY, discovery=False) as node, Client(node.addresses) as client:
        node.add(picker())
        for caller in (node, client):
            task = caller.submit("pick")
            assert any(event.question for event in task.events())
            try:
                task.answer(UNFIT, **options)
            except NotAsked:
                task.answer(FIT, **options)
            assert task.result() == accepted


def test_the_command_answers_strictly(world: World) -> None:
    (member,) = start(world, 1, define)
    user = connect(world, member)
    task = world.run(member.node.submit("pick"))
    world.run_for(1.0)
    with pytest.raises(NotAsked, match=REFUSAL):
        world.run_in(user, answer_through(user.node, "task-answer", {"id": task.id, "value": UNFIT}))
    world.run_in(user, answer_through(user.node, "task-answer", {"id": task.id, "value": FIT}))
    assert world.run(task.result()) == FIT


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node(listen=ANY, discovery=False) as node:
        node.add(picker())
        yield node


async def check_conversation(remote: Any) -> None:
    assert (await remote.reply("go")).asks
    assert REFUSAL in (await remote.reply('["a"]')).error
    assert not (await remote.reply("[1]")).error


async def test_a_remote_agent_is_answered_strictly(node: Node) -> None:
    await check_conversation(node.remote("picker"))


@pytest.mark.slow
async def test_the_a2a_gateway_answers_strictly(node: Node) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from gossamer.mesh.integrations.a2a.backend import A2ABackend
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    backend = A2ABackend()
    async with A2AGateway(node) as gateway:
        try:
            await check_conversation(node.remote(gateway.url, backend=backend))
        finally:
            await backend.close()


@pytest.mark.slow
async def test_the_mcp_gateway_answers_strictly(node: Node) -> None:
    mcp = pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from gossamer.mesh.integrations.mcp.server import MCPGateway
    from tests.mesh.integrations.mcp.test_mcp_tasks import next_call, text

    async with MCPGateway(node) as gateway, mcp.Client(gateway.url) as client:
        question = next_call(await client.call_tool("pick"))
        refused = await client.call_tool("answer_task", {**question, "answer": UNFIT})
        assert REFUSAL in text(refused)
        accepted = await client.call_tool("answer_task", {**question, "answer": FIT})
        assert not accepted.is_error
