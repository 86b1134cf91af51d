"""Answers and cancels through the gateways of real nodes: several questions, large results, no majority, a stop."""

from __future__ import annotations

import asyncio
import json
import sys
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import httpx
from a2a.client import ClientConfig, create_client
from a2a.helpers import new_text_message
from a2a.server.agent_execution import AgentExecutor
from a2a.server.tasks import TaskUpdater
from a2a.types import AgentCard, CancelTaskRequest, GetTaskRequest, TaskState
from a2a.types import Part as OutsidePart
from a2a.utils.errors import InvalidParamsError, TaskNotCancelableError, UnsupportedOperationError
from mcp import Client, StdioServerParameters

from gossamer import Agent, TaskContext
from gossamer.mesh.integrations.a2a.executor import A2AExecutorAgent
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.parts import from_a2a
from tests.mesh.cli.nodes import LONG, Nodes, until
from tests.mesh.integrations.a2a.test_a2a import answers, message
from tests.mesh.integrations.gateway.agents import two_nodes

GATEWAYS = ("--a2a", "127.0.0.1:0", "--mcp", "127.0.0.1:0")
GRID = {"cells": {"[1, 2]": "x", "null": "y"}}
LARGE = 3_000_000


async def a2a_client(url: str, **config: Any) -> Any:
    return await create_client(url, ClientConfig(httpx_client=httpx.AsyncClient(timeout=None), **config))


def question(event: Any) -> str:
    assert event.status.state == TaskState.TASK_STATE_INPUT_REQUIRED
    return event.status.message.parts[0].text


def texts(messages: Any) -> list[str]:
    return [each.parts[0].text for each in messages]


def next_call(result: Any) -> dict[str, Any]:
    """The arguments for ``answer_task`` that a result suggests."""
    text = result.content[0].text
    return json.loads(text[text.rindex('{"task"') :])


@pytest.mark.parametrize("streaming", [True, False])
@pytest.mark.slow
async def test_a2a_asks_one_question_after_the_other(nodes: Nodes, streaming: bool) -> None:
    nodes.start("ann", *GATEWAYS)
    async with await a2a_client(nodes.ready["ann"]["a2a"], streaming=streaming) as client:
        events = await answers(client, message(skill="order", data={}))
        id = events[0].id
        nodes.show_when(id, lambda task: len(task["questions"]) == 2)
        assert question(events[-1]) == question(await client.get_task(GetTaskRequest(id=id))) == "Which size?"
        for _ in range(2):  # the repeat does not answer the second question
            assert question((await answers(client, message("7", id="m2", task_id=id)))[-1]) == "How many?"
        with pytest.raises(InvalidParamsError, match="another type"):
            await answers(client, message("many", id="m3", task_id=id))
        last = (await answers(client, message("3", id="m4", task_id=id)))[-1]
        assert last.status.state == TaskState.TASK_STATE_COMPLETED
        assert texts((await client.get_task(GetTaskRequest(id=id))).history)[1:4] == ["Which size?", "7", "How many?"]
        assert nodes.json("task", "show", id)["result"] == ["7", 3]

        id = (await answers(client, message(skill="repeat", data={"size": LARGE})))[0].id
        assert texts((await client.get_task(GetTaskRequest(id=id))).artifacts) == ["x" * LARGE]
        id = (await answers(client, message(skill="grid", data={})))[0].id
        (artifact,) = (await client.get_task(GetTaskRequest(id=id))).artifacts
        assert from_a2a(artifact.parts[0]).data == GRID


async def test_a2a_keeps_a_question_open_while_another_branch_works() -> None:
    agent, has_reported = Agent("busy"), asyncio.Event()

    @agent.task("plan")
    async def plan(ctx: TaskContext) -> str:
        async def report() -> None:
            await ctx.step("look", lambda: 1)
            ctx.emit("found one")
            await ctx.step("look again", lambda: 2)
            has_reported.set()

        return (await asyncio.gather(ctx.ask("When?"), report()))[0]

    async with two_nodes(agent) as (host, _), A2AGateway(host) as gateway, await a2a_client(gateway.url) as client:
        id = (await answers(client, message("go")))[0].id
        await has_reported.wait()
        task = await client.get_task(GetTaskRequest(id=id))
        assert (question(task), texts(task.artifacts)) == ("When?", ["found one"])
        await answers(client, message("noon", id="m2", task_id=id))
        assert texts((await client.get_task(GetTaskRequest(id=id))).history) == ["go", "When?", "noon"]


class Painter(AgentExecutor):
    """Asks the same twice, then makes a large artifact."""

    async def execute(self, context: Any, event_queue: Any) -> None:
        task = TaskUpdater(event_queue, context.task_id, context.context_id)
        if context.get_user_input() != "really":
            await task.requires_input(new_text_message("Sure?"))
            return
        await task.add_artifact([OutsidePart(raw=bytes(range(256)) * 2000)], "picture")
        await task.complete()

    async def cancel(self, context: Any, event_queue: Any) -> None: ...


async def test_an_executor_asks_the_same_twice_and_makes_a_large_artifact() -> None:
    agent = A2AExecutorAgent(Painter(), AgentCard(name="painter"))
    async with two_nodes(agent) as (_, door), A2AGateway(door) as gateway, await a2a_client(gateway.url) as client:
        events = await answers(client, message("paint"))
        id = events[0].id
        assert question(events[-1]) == "Sure?"
        assert question((await answers(client, message("yes", id="m2", task_id=id)))[-1]) == "Sure?"
        await answers(client, message("really", id="m3", task_id=id))
        (artifact,) = (await client.get_task(GetTaskRequest(id=id))).artifacts
        assert artifact.parts[0].raw == bytes(range(256)) * 2000


@pytest.mark.parametrize("transport", ["http", "stdio"])
@pytest.mark.slow
async def test_mcp_asks_one_question_after_the_other(nodes: Nodes, transport: str) -> None:
    nodes.start("ann", *GATEWAYS)
    stdio = StdioServerParameters(command=sys.executable, args=["-m", "gossamer", "mcp"], env=nodes.home)
    async with Client(nodes.ready["ann"]["mcp"] if transport == "http" else stdio) as client:
        first = next_call(await client.call_tool("order"))
        nodes.show_when(first["task"], lambda task: len(task["questions"]) == 2)
        second = next_call(await client.call_tool("answer_task", {**first, "answer": "M"}))
        assert (first["question"], second["question"]) == ("Which size?", "How many?")
        for call, words in ((first, "already"), (second, "expects another type")):
            refused = await client.call_tool("answer_task", {**call, "answer": "S"})
            assert refused.is_error and words in refused.content[0].text
        assert (await client.call_tool("answer_task", {**second, "answer": 3})).content[0].text == '["M", 3]'

        result = await client.call_tool("confirm")
        for answer in (True, False):
            result = await client.call_tool("answer_task", {**next_call(result), "answer": answer})
        assert result.content[0].text == "[true, false]"
        assert (await client.call_tool("repeat", {"size": LARGE})).content[0].text == "x" * LARGE
        assert json.loads((await client.call_tool("grid")).content[0].text) == GRID


@pytest.mark.slow
async def test_without_a_majority_clients_learn_which_members_are_missing(nodes: Nodes) -> None:
    nodes.start("ann", *GATEWAYS)
    others = [nodes.start(name, program=None) for name in ("bob", "cal")]
    nodes.wait_for_all()
    async with await a2a_client(nodes.ready["ann"]["a2a"]) as client, Client(nodes.ready["ann"]["mcp"]) as tools:
        id = (await answers(client, message(skill="confirm", data={})))[0].id
        await client.get_task(GetTaskRequest(id=id))
        for each in others:
            each.kill()
        until(lambda: nodes.json("status", "--data", "ann")["members"]["down"] == 2)
        answered, canceled, called = await asyncio.gather(
            answers(client, message("true", id="m2", task_id=id)),
            client.cancel_task(CancelTaskRequest(id=id)),
            tools.call_tool("answer_task", {"task": id, "answer": True}),
            return_exceptions=True,
        )
    assert (type(answered), type(canceled)) == (UnsupportedOperationError, TaskNotCancelableError)
    assert called.is_error
    for text in (str(answered), str(canceled), called.content[0].text):
        assert "majority" in text and "bob does not answer" in text


@pytest.mark.slow
async def test_an_mcp_gateway_that_stops_cancels_no_task(nodes: Nodes) -> None:
    ann = nodes.start("ann", *GATEWAYS, "--grace", LONG)
    async with Client(nodes.ready["ann"]["mcp"]) as client:
        calling = asyncio.create_task(client.call_tool("work", json.loads(nodes.arguments)))
        await asyncio.to_thread(until, (nodes.folder / "began").exists)
        (task,) = nodes.json("task", "list")
        ann.terminate()
        result = await calling
    assert result.is_error and f"gossamer task watch {task['id']}" in result.content[0].text
    nodes.end_step()
    assert ann.wait() == 0
    nodes.start("ann")
    assert nodes.run("task", "watch", task["id"]).returncode == 0 and nodes.effects == 1
