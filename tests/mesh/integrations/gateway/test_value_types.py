"""A ``Part`` reaches every client as a part and a dict as data, whichever way it leaves a function."""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from a2a.client import create_client
from a2a.types import GetTaskRequest, Message, TaskState
from mcp import Client

from gossamer import Agent, Node, Part, TaskContext
from gossamer.crdt.typed.plain import plain
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.agents.large_values import VALUE_BYTES_MAX
from gossamer.mesh.integrations.a2a.gateway import A2AGateway
from gossamer.mesh.integrations.a2a.parts import from_a2a
from gossamer.mesh.integrations.gateway.backends.base import Turn
from gossamer.mesh.integrations.gateway.backends.local import LocalBackend
from gossamer.mesh.integrations.gateway.backends.on_mesh import MeshBackend
from gossamer.mesh.integrations.mcp.cli.node_access import ControlAccess
from gossamer.mesh.integrations.mcp.content import from_content
from gossamer.mesh.integrations.mcp.server import MCPGateway, ToolServer
from tests.mesh.integrations.a2a.test_a2a import answers, message
from tests.mesh.integrations.gateway.agents import two_nodes

TEXT, LINK = Part(text="x"), Part(url="https://example.com/a")
FILE = Part(raw=b"png", media_type="image/png")
VALUES: list[tuple[Any, Any]] = [  # each with its annotation; the first three are parts
    (TEXT, Part),
    (LINK, Part | dict[str, str]),
    ([TEXT, FILE], list[Part]),
    (plain(TEXT), Part | dict[str, str]),
    ({"filename": "a", "url": "/s/1"}, dict[str, str]),
    (plain([TEXT, LINK]), list[dict[str, str]]),
]
WAYS = ("call", "stream", "result", "emit", "question")


def parts_of(value: Any) -> list[Part]:
    is_data = all(value is not each for each, _ in VALUES[:3])
    return [Part(data=value)] if is_data else value if isinstance(value, list) else [value]


def add(agent: Agent, suffix: str, value: Any, annotation: Any) -> None:
    async def call():
        return value

    async def stream():
        yield value

    async def result():
        return value

    async def emit(ctx: TaskContext):
        ctx.emit(value)

    async def question(ctx: TaskContext):
        await ctx.ask("Good?", value)

    for function in (call, stream, result, emit, question):
        if annotation is not None:  # for the last two it is that of another value, and must not count
            function.__annotations__["return"] = AsyncGenerator[annotation] if function is stream else annotation
        (agent.capability if function in (call, stream) else agent.task)(function.__name__ + suffix)(function)


def table(*numbers: int) -> Agent:
    agent = Agent("table")
    for number in numbers:
        value, annotation = VALUES[number]
        add(agent, str(number), value, None)
        add(agent, f"{number}typed", value, annotation)
    return agent


@asynccontextmanager
async def over_socket(node: Node, data: Path) -> AsyncIterator[Client]:
    """The server of ``gossamer mcp``, in this process."""
    server = ControlServer(node, data, leave=lambda: None, version="0")
    await server.start()
    try:
        async with Client(ToolServer(lambda _: ControlAccess(data), name="test").server) as client:
            yield client
    finally:
        await server.stop()


async def through_a2a(client: Any, name: str, way: str) -> list[Part]:
    first, *_ = await answers(client, message("go", skill=name))
    if isinstance(first, Message):
        return [*map(from_a2a, first.parts)]
    task = await client.get_task(GetTaskRequest(id=first.id))
    return [*map(from_a2a, task.status.message.parts[1:] if way == "question" else task.artifacts[0].parts)]


async def check_mcp(client: Client, name: str, way: str, value: Any) -> None:
    reports, parts = list[str | None](), parts_of(value)

    async def on_progress(done: float, total: float | None, text: str | None) -> None:
        reports.append(text)

    answer = await client.call_tool(name, progress_callback=on_progress)
    assert not answer.is_error, (name, answer)
    found, is_data = [*map(from_content, answer.content)], parts[0].data is not None
    if way == "emit":
        assert found == [each for each in parts if each in (LINK, FILE)], name
        labels = "\n".join(each.text or each.url or each.media_type for each in parts)
        assert (json.dumps(value) if is_data else labels) in reports, name
    elif way == "question":
        assert found[1:] == ([] if is_data else parts), name
        assert (json.dumps(value) in str(found[0].text)) if is_data else "Good?\n" in str(found[0].text), name
    else:
        assert found == ([Part(text=json.dumps([value] if way == "stream" else value))] if is_data else parts), name


@pytest.mark.parametrize("number", [0, 3, *(pytest.param(each, marks=pytest.mark.slow) for each in (1, 2, 4, 5))])
async def test_the_type_of_a_value_travels_with_it(tmp_path: Path, number: int) -> None:
    async with (
        two_nodes(table(number)) as (_, node), A2AGateway(node) as a2a, await create_client(a2a.url) as client,
        MCPGateway(node) as mcp, Client(mcp.url) as over_http, over_socket(node, tmp_path) as local,
    ):  # fmt: skip
        backend, (value, _) = MeshBackend(node), VALUES[number]
        for name, way in ((f"{way}{number}{typed}", way) for way in WAYS for typed in ("", "typed")):
            assert await through_a2a(client, name, way) == parts_of(value), name
            await check_mcp(over_http, name, way, value)
            await check_mcp(local, name, way, value)
            reply = await backend.send(f"table/{name}", Turn((TEXT,)))
            assert [*reply.parts[way == "question" :]] == parts_of(value), name
        assert await node.call(f"call{number}") == plain(value) == await (await node.submit(f"result{number}"))
        assert [each async for each in node.call(f"stream{number}", stream=True)] == [plain(value)]


@pytest.mark.parametrize("value", [value for value, _ in VALUES])
async def test_a_local_function_keeps_its_parts(value: Any) -> None:
    async def stream(turn: Turn) -> AsyncGenerator[Any]:
        yield value

    for function in (lambda turn: value, stream):
        assert [*(await LocalBackend().send(function, Turn((TEXT,)))).parts] == parts_of(value)


async def test_one_limit_holds_for_what_tasks_take_and_give(tmp_path: Path) -> None:
    agent, other = Agent("maker"), Agent("another")

    @agent.task("huge")
    async def huge() -> bytes:
        return bytes(VALUE_BYTES_MAX)

    @agent.capability("measure")
    async def measure(text: str) -> int:
        return len(text)

    @agent.task("draw")
    async def draw(ctx: TaskContext) -> Part:
        for _ in range(65):
            ctx.emit(Part(raw=bytes(VALUE_BYTES_MAX // 64 - 100)))
        await ctx.ask("Good?")
        return plain(TEXT)  # as if it passed on the result of a call

    @other.task("draw", version=2)
    async def draw_data() -> dict[str, str]:
        return {}

    async with (
        two_nodes(agent, other) as (node, _), A2AGateway(node) as a2a, await create_client(a2a.url) as client,
        over_socket(node, tmp_path) as local,
    ):  # fmt: skip
        events = await answers(client, message("go", skill="huge"))
        refused = await local.call_tool("huge")
        assert events[-1].status.state == TaskState.TASK_STATE_FAILED and refused.is_error
        for text in (events[-1].status.message.parts[0].text, refused.content[0].text):
            assert "limit of 4 MiB" in text and "gossamer task watch" in text
        assert await node.task(events[0].id) == bytes(VALUE_BYTES_MAX)

        size = VALUE_BYTES_MAX - 100
        assert (await local.call_tool("measure", {"text": "x" * size})).structured_content == {"result": size}
        assert "limit of 4 MiB" in (await local.call_tool("measure", {"text": "x" * 2 * size})).content[0].text

        (tool,) = [each.name for each in (await local.list_tools()).tools if each.name.startswith("maker_draw")]
        asked = (await local.call_tool(tool)).content[0].text
        result, *files, note = (await local.call_tool("answer_task", json.loads(asked[asked.index("{") :]))).content
        assert (result.text, len(files)) == ("x", 64) and "limit of 4 MiB, so 1 " in note.text
