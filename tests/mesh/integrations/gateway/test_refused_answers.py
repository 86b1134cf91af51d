"""A refused answer says which answers are accepted, on each path, and such an answer is then accepted."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass
from enum import Enum, IntEnum
from typing import Annotated, Literal

import pytest
from msgspec import Meta

from gossamer import Agent, ControlSocket, Node, NotAsked, TaskContext
from gossamer.mesh.cli.__main__ import run
from tests.mesh.integrations.gateway.agents import ANY


class Colour(Enum):
    BLUE = "blue"
    RED = "red"


class Level(IntEnum):
    LOW = 1
    HIGH = 2


@dataclass
class Review:
    approved: bool
    colour: Colour = Colour.RED


# The type of each question, its accepted answers in words, and one of them.
QUESTIONS = [
    (bool, "true or false", True),
    (Literal["later", "now"], '"later" or "now"', "now"),
    (Literal[1, 2], "1 or 2", 2),
    (Colour, '"blue" or "red"', "red"),
    (Level, "1 or 2", 1),
    (Annotated[int, Meta(ge=1, le=5)], "an integer (at least 1, at most 5)", 3),
    (float | None, "a number or null", 0.5),
    (list[Level], "a list [1 or 2, …]", [1]),
    (Review, 'an object {"approved": true or false, "colour" (optional): "blue" or "red"}', {"approved": True}),
]


@pytest.fixture
async def node(tmp_path) -> AsyncIterator[Node]:
    agent = Agent("desk")

    @agent.task("ask")
    async def ask(ctx: TaskContext, number: int) -> str:
        await ctx.ask("Which?", returns=QUESTIONS[number][0])
        return "done"

    async with Node(listen=ANY, discovery=False, data=tmp_path, extensions=[ControlSocket]) as node:
        node.add(agent)
        yield node


async def test_a_handle_and_the_command_name_the_accepted_answers(node: Node, tmp_path, capsys) -> None:
    for number, (_, words, answer) in enumerate(QUESTIONS):
        task = await node.submit("ask", {"number": number})
        await anext(event async for event in task.events() if event.question)
        with pytest.raises(NotAsked) as refused:
            await task.answer("perhaps")
        assert words in str(refused.value)
        command = ["task", "answer", "--data", str(tmp_path), task.id]
        for wrong in ("perhaps", "approved=perhaps"):
            assert await asyncio.to_thread(run, [*command, wrong]) != 0
            assert words in capsys.readouterr().err
        assert await asyncio.to_thread(run, [*command, json.dumps(answer)]) == 0
        assert await task == "done"


async def test_a_conversation_names_the_accepted_answers(node: Node) -> None:
    pytest.importorskip("a2a", reason="needs gossamer[a2a]")
    from gossamer.mesh.integrations.a2a.backend import A2ABackend
    from gossamer.mesh.integrations.a2a.gateway import A2AGateway

    backend = A2ABackend()
    async with A2AGateway(node) as gateway:
        for remote in (node.remote("desk"), node.remote(gateway.url, backend=backend)):
            for number, (_, words, answer) in enumerate(QUESTIONS):
                assert (await remote.reply({"number": number})).asks
                assert words in (await remote.reply("perhaps")).error
                assert (await remote.reply(json.dumps(answer))).text == "done"
        await backend.close()


async def test_the_mcp_gateway_names_the_accepted_answers(node: Node) -> None:
    mcp = pytest.importorskip("mcp", reason="needs gossamer[mcp]")
    from gossamer.mesh.integrations.mcp.server import MCPGateway
    from tests.mesh.integrations.mcp.test_mcp_tasks import next_call, text

    async with MCPGateway(node) as gateway, mcp.Client(gateway.url) as client:
        for number, (_, words, answer) in enumerate(QUESTIONS):
            question = next_call(await client.call_tool("ask", {"number": number}))
            assert words in text(await client.call_tool("answer_task", {**question, "answer": "perhaps"}))
            assert text(await client.call_tool("answer_task", {**question, "answer": answer})) == "done"
