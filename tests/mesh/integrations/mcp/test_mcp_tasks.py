"""Questions of tasks over MCP: by elicitation or through the model, and only for the caller whose task it is."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any, Literal

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import mcp_types as types
from mcp import Client, MCPError, StdioServerParameters
from mcp.client.stdio import stdio_client
from mcp.client.streamable_http import streamable_http_client
from mcp.shared._httpx_utils import create_mcp_http_client
from pydantic import Field, create_model

from gossamer import Agent, Node, Part, TaskContext
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.tasks.journal.values import answer_schema, check_answer
from gossamer.mesh.integrations.mcp.forms import form_for
from gossamer.mesh.integrations.mcp.request_state import Round
from gossamer.mesh.integrations.mcp.server import MCPGateway
from gossamer.mesh.integrations.mcp.task_tools import ROUNDS_MAX
from tests.mesh.cli.fake_node import eventually
from tests.mesh.integrations.gateway.agents import ANY, two_nodes
from tests.test_docs import environment


@dataclass
class Order:
    size: Literal["S", "M"]
    note: str | None
    count: int = 1


def shop(name: str = "shop") -> Agent:
    agent = Agent(name)

    @agent.task("order")
    async def order(ctx: TaskContext) -> Part:
        chosen = await ctx.ask("Which?", {"stock": 3}, returns=Order)
        return Part(text=f"{chosen.size} {await ctx.ask('Sure?', returns=bool)} from {name}")

    @agent.task("quiz")
    async def quiz(count: int, ctx: TaskContext) -> int:
        return sum([await ctx.ask(f"Number {each}?", returns=int) for each in range(count)])

    @agent.capability("who")
    async def who() -> str:
        return name

    return agent


class User:
    """Fills in forms with the given answers; a text is another action."""

    def __init__(self, *answers: Any) -> None:
        self.answers, self.asked = [*answers], list[str]()

    async def fill(self, _: Any, params: Any) -> types.ElicitResult:
        self.asked.append(params.message)
        if isinstance(answer := self.answers.pop(0), str):
            return types.ElicitResult(action=answer)
        return types.ElicitResult(action="accept", content=answer)


def text(result: Any) -> str:
    return str(result.content[0].text)


def next_call(result: Any) -> dict[str, Any]:
    return dict(json.loads(text(result)[text(result).rindex('{"task"') :]))


async def check_forms(client: Client, user: User) -> None:
    user.answers = [{"size": "M"}, {"answer": True}]
    assert text(await client.call_tool("order")) == "M True from shop"
    assert user.asked == ['Which?\n\n{"stock": 3}', "Sure?"]
    for answer, words in (("decline", "declined"), ("cancel", "dismissed"), ({"answer": "x"}, "expects another type")):
        user.answers = [answer]
        result = await client.call_tool("quiz", {"count": 1})
        assert result.is_error and words in text(result)
        assert text(await client.call_tool("answer_task", {**next_call(result), "answer": 7})) == "7"


async def check_late_answers(client: Client, user: User, node: Node) -> None:
    for keys in (["task"], ["task", "after"]):
        user.answers = ["cancel"] * 2
        first = next_call(await client.call_tool("quiz", {"count": 2}))
        late, task = {**{each: first[each] for each in keys}, "answer": 100}, node.task(first["task"])
        await task.answer(1)
        await eventually(lambda: task.question == "Number 1?")  # noqa: B023 - awaited here
        for _ in range(2):  # also when the next question was sent to the client
            refused = await client.call_tool("answer_task", late)
            assert refused.is_error and "no longer open" in text(refused) and "Number 1?" in text(refused)
        assert text(await client.call_tool("answer_task", {**next_call(refused), "answer": 2})) == "3"


@asynccontextmanager
async def reachable(node: Node, data: Path) -> AsyncIterator[StdioServerParameters]:
    """Give the node a control socket. Yields the command `gossamer mcp` for it."""
    server = ControlServer(node, data, leave=lambda: None, version="0")
    await server.start()
    try:
        arguments = ["-m", "gossamer", "mcp", "--data", str(data)]
        yield StdioServerParameters(command=sys.executable, args=arguments, env=environment())
    finally:
        await server.stop()


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    async with Node("host", mesh="gateway-tests", listen=ANY, discovery=False) as node:
        node.add(shop())
        yield node


async def test_questions_over_http(node: Node) -> None:
    user = User()
    async with MCPGateway(node) as gateway:
        async with Client(gateway.url, elicitation_callback=user.fill) as client:
            await check_forms(client, user)
            await check_late_answers(client, user, node)
            user.answers = [{"answer": 1}] * 11
            result = await client.call_tool("quiz", {"count": 12})  # more rounds than the client allows
            assert next_call(result)["question"] == f"Number {ROUNDS_MAX}?"
            assert text(await client.call_tool("answer_task", {**next_call(result), "answer": 1})) == "12"
        async with Client(gateway.url, mode="legacy", elicitation_callback=user.fill) as client:  # it gets no forms
            result = await client.call_tool("order")
            assert '"required": ["size", "note"]' in result.content[1].text
            missing = await client.call_tool("answer_task", {"task": next_call(result)["task"]})
            assert missing.is_error and "`answer` is missing" in text(missing)
            for answer in ({"size": "S", "note": None}, False):
                result = await client.call_tool("answer_task", {**next_call(result), "answer": answer})
            assert text(result) == "S False from shop"


@pytest.mark.parametrize("keys", [["task"], ["task", "after"], ["task", "question"]])
@pytest.mark.parametrize("name", ["rounds", "parent"])
async def test_a_repeated_answer_does_not_answer_the_next_question(node: Node, name: str, keys: list[str]) -> None:
    agent = Agent("approvals")

    @agent.task("rounds")
    async def rounds(ctx: TaskContext) -> list[bool]:
        pays = await ctx.ask("Pay 5?", returns=bool)
        return [pays, await ctx.ask("Delete all?", returns=bool)]

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> list[bool]:
        return list(await (await ctx.submit(rounds, name="child")))

    node.add(agent)
    async with MCPGateway(node) as gateway, Client(gateway.url) as client:
        first = next_call(await client.call_tool(name))
        yes = {key: first[key] for key in keys} | {"answer": True}
        second = await client.call_tool("answer_task", yes)
        assert not second.is_error and "Delete all?" in text(second)
        for _ in range(2):
            assert (await client.call_tool("answer_task", yes)).is_error
        assert text(await client.call_tool("answer_task", {**next_call(second), "answer": False})) == "[true, false]"


async def test_a_task_is_unknown_to_other_callers(node: Node) -> None:
    callers = [Caller("ada"), Caller("bob"), Caller("ada", "team-b")]
    tokens = {str(at) * 20: each for at, each in enumerate(callers)}
    async with MCPGateway(node, tokens=tokens) as gateway, AsyncExitStack() as opened:
        clients = []
        for token in tokens:
            http = await opened.enter_async_context(create_mcp_http_client({"authorization": f"Bearer {token}"}))
            transport = streamable_http_client(gateway.url, http_client=http)
            clients.append(await opened.enter_async_context(Client(transport, elicitation_callback=User().fill)))
        owner, *others = (each.session for each in clients)
        state = (await owner.call_tool("quiz", {"count": 1}, allow_input_required=True)).request_state
        id = json.loads(state)["task"]
        filled = {"answer": types.ElicitResult(action="accept", content={"answer": 5})}
        for other in others:
            for refused in (
                await other.call_tool("answer_task", {"task": id, "answer": 1}),
                await other.call_tool("answer_task", {"task": id, "answer": None, "wait": True}),
                await other.call_tool("quiz", request_state=state, input_responses=filled),
                await other.call_tool("quiz", request_state=state),
            ):
                assert refused.is_error and "Number" not in text(refused)
        with pytest.raises(MCPError, match="requestState"):
            await owner.call_tool("quiz", request_state="{}")
        assert text(await owner.call_tool("quiz", request_state=state, input_responses=filled)) == "5"
        again = await owner.call_tool("quiz", request_state=state, input_responses=filled)
        assert again.is_error and "no longer open" in text(again)


async def test_a_form_counts_at_any_gateway_but_only_with_its_unchanged_state() -> None:
    filled = {"answer": types.ElicitResult(action="accept", content={"answer": 5})}
    async with two_nodes(shop()) as nodes:
        async with MCPGateway(nodes[0]) as gateway, Client(gateway.url, elicitation_callback=User().fill) as client:
            forms = [await client.session.call_tool("quiz", {"count": 1}, allow_input_required=True) for _ in range(2)]
        state, other = (json.loads(form.request_state) for form in forms)
        async with MCPGateway(nodes[1]) as gateway, Client(gateway.url, elicitation_callback=User().fill) as client:

            async def send(**changes: Any) -> Any:
                return await client.session.call_tool(
                    "quiz", request_state=json.dumps(state | changes), input_responses=filled, allow_input_required=True
                )

            for field, value in {"task": other["task"], "question": "x", "after": 0, "number": 0, "mac": "é"}.items():
                with pytest.raises(MCPError, match="requestState"):
                    await send(**{field: value})
            with pytest.raises(MCPError, match="requestState"):
                await send(mac="")
            assert text(await send()) == "5"

            keyless = await nodes[0].submit("quiz", {"count": 1})
            await anext(event async for event in keyless.events() if event.state == "waiting_input")
            with pytest.raises(MCPError, match="requestState"):
                await send(task=keyless.id, mac="")
            form = Round(keyless.id, state["question"], state["after"], state["number"]).encode("")
            assert text(await send(**json.loads(form))) == "5"


@pytest.mark.slow
async def test_stdio_has_forms_and_agents_and_outlasts_its_node(node: Node, tmp_path: Any) -> None:
    slow, began, may_end, changes = Agent("slow"), asyncio.Event(), asyncio.Event(), list[Any]()

    @slow.task("work")
    async def work(ctx: TaskContext) -> str:
        ctx.progress(0.5)
        await may_end.wait()
        return "done"

    async def on_progress(*_: Any) -> None:
        began.set()

    async def on_message(message: Any) -> None:
        changes.append(message)

    node.add(slow)
    user, errors = User(), tmp_path / "errors"
    async with AsyncExitStack() as opened:
        async with reachable(node, tmp_path) as command:
            transport = stdio_client(command, errlog=opened.enter_context(errors.open("w")))
            client = await opened.enter_async_context(
                Client(transport, mode="legacy", elicitation_callback=user.fill, message_handler=on_message)
            )
            await check_forms(client, user)
            await check_late_answers(client, user, node)

            node.add(shop("stall"))
            await eventually(lambda: any(isinstance(each, types.ToolListChangedNotification) for each in changes))
            tools = {each.title: each.name for each in (await client.list_tools()).tools}
            for name in ("shop", "stall") * 2:
                user.answers = [{"size": "S"}, {"answer": False}]
                assert text(await client.call_tool(tools[f"{name}/who"])) == name
                assert text(await client.call_tool(tools[f"{name}/order"])) == f"S False from {name}"

            calling = asyncio.create_task(client.call_tool("work", progress_callback=on_progress))
            await began.wait()
        interrupted = await calling
        assert interrupted.is_error and errors.read_text().count(next_call(interrupted)["task"]) == 1
        assert "no node runs" in text(await client.call_tool("who"))
        with pytest.raises(MCPError, match=r"no node.*gossamer up"):
            await client.list_tools()
        may_end.set()
        async with reachable(node, tmp_path):
            assert text(await client.call_tool("answer_task", next_call(interrupted))) == "done"


@pytest.mark.parametrize(
    ("returns", "filled", "answer"),
    [
        (Any, {"answer": "noon"}, "noon"),
        (float, {"answer": 1.5}, 1.5),
        (Literal["yes"], {"answer": "yes"}, "yes"),
        (int | None, None, None),
        (list[Literal["S", "M"]], {"answer": []}, []),
        (set[Enum("Size", {"SMALL": "S", "MEDIUM": "M"})], {"answer": ["S", "M"]}, ["S", "M"]),
        (tuple[Literal["S", "M"], ...] | None, None, None),
        (Order, {"size": "S"}, {"size": "S", "note": None}),
    ],
)
def test_a_filled_form_is_an_answer_of_its_type(returns: Any, filled: Any, answer: Any) -> None:
    form = form_for(answer_schema(returns))
    assert form is not None and form.schema["required"] == [*(filled or ())]
    assert form.answer(filled) == answer
    check_answer(answer_schema(returns), answer)


@pytest.mark.parametrize(
    ("kind", "default"),
    [(str, ""), (int, 30), (float, 95.5), (bool, False), (Literal["S", "M"], "M"), (int | None, 0), (str | None, None)],
)
def test_a_form_shows_the_default_of_a_field_of_a_model(kind: Any, default: Any) -> None:
    form = form_for(answer_schema(create_model("Settings", field=(kind, default))))
    assert form is not None
    shown = form.schema["properties"]["field"]
    assert (shown.get("default"), "default" in shown) == (default, default is not None)


def test_a_multiple_choice_has_its_limits_and_needs_a_protocol_that_knows_it() -> None:
    form = form_for(answer_schema(create_model("Sizes", sizes=(list[Literal["M", "S"]], Field(["S"], min_length=1)))))
    assert form is not None
    wanted = {"type": "array", "items": {"type": "string", "enum": ["M", "S"]}, "default": ["S"], "minItems": 1}
    assert wanted.items() <= form.schema["properties"]["sizes"].items()
    assert [*map(form.fits, ("2025-06-18", "2025-11-25", "2026-07-28"))] == [False, True, True]


@pytest.mark.parametrize(
    "returns",
    [
        list,
        list[str],
        list[Literal["S"] | None],
        tuple[Literal["S"], int],
        list[int],
        dict[str, str],
        bytes,
        int | str,
        Literal[1, 2],
        Part,
        list[Order],
    ],
)
def test_other_types_have_no_form(returns: Any) -> None:
    assert form_for(answer_schema(returns)) is None


@pytest.mark.parametrize("mode", ["auto", "legacy"])
@pytest.mark.parametrize("tool", ["think", "call", "stream"])
async def test_every_long_call_sends_rising_progress(monkeypatch, tool: str, mode: str) -> None:
    monkeypatch.setattr("gossamer.mesh.integrations.mcp.progress.HEARTBEAT_S", 0.01)
    agent, reports = Agent("thinker"), list[float]()

    @agent.task("think")
    async def think(ctx: TaskContext) -> str:
        await ctx.step("wait", eventually, lambda: len(reports) >= 10)
        return "done"

    @agent.capability("call")
    async def call() -> str:
        await eventually(lambda: len(reports) >= 10)
        return "done"

    @agent.capability("stream")
    async def stream() -> AsyncIterator[str]:
        yield "begun"
        await eventually(lambda: len(reports) >= 10)
        yield "done"

    async def on_progress(progress: float, total: float | None, message: str | None) -> None:
        reports.append(progress)

    async with two_nodes(agent) as (_, node), MCPGateway(node) as gateway, Client(gateway.url, mode=mode) as client:
        result = await client.call_tool(tool, progress_callback=on_progress)
    assert not result.is_error and "done" in str(result.content)
    assert reports == sorted(set(reports))


async def test_the_files_of_a_failed_try_are_not_in_the_result() -> None:
    agent, names = Agent("painter"), ["draft.png", "final.png"]

    @agent.task("paint")
    async def paint(ctx: TaskContext) -> str:
        async def draw() -> None:
            ctx.emit(Part(url=f"https://example.org/{names.pop(0)}"))
            if names:
                raise ConnectionError

        await ctx.options(backoff=0).step("draw", draw)
        return "done"

    async with two_nodes(agent) as (_, node), MCPGateway(node) as gateway, Client(gateway.url) as client:
        content = str((await client.call_tool("paint")).content)
    assert "final.png" in content and "draft.png" not in content
