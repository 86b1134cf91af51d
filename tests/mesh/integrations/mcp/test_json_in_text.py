"""A list or an object that a client sends as JSON text has the effect of the value itself, unless text is allowed."""

from __future__ import annotations

import json
import sys
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import pytest

pytest.importorskip("mcp", reason="needs gossamer[mcp]")

from mcp import Client, StdioServerParameters
from pydantic import BaseModel, BeforeValidator

from gossamer import Agent, ControlSocket, Node, TaskContext
from gossamer.mcp import MCPGateway
from tests.mesh.cli.nodes import environment


@dataclass
class Size:
    width: int


class Person(BaseModel):
    name: str
    tags: list[str] = []
    aliases: Annotated[list[str], BeforeValidator(lambda given: [given] if isinstance(given, str) else given)] = []


STRUCTURES = {
    "numbers": [1, 2],
    "optional": [],
    "pair": [1, "[2]"],
    "counts": {"a": 1},
    "size": {"width": 3},
    "people": [{"name": "{}", "tags": ["é"]}],
}
TEXTS = ["text", "optional_text", "either", "anything"]


async def show(
    numbers: list[int] = (),
    optional: list[int] | None = None,
    pair: tuple[int, str] = (0, ""),
    counts: dict[str, int] | None = None,
    size: Size | None = None,
    people: list[Person] | None = None,
    text: str = "",
    optional_text: str | None = None,
    either: list[int] | str = "",
    anything: Any = None,
    number: int | None = None,
) -> str:
    return repr(locals())


async def greet(person: Person) -> str:
    return repr(person)


async def total(ctx: TaskContext, numbers: list[int]) -> str:
    return str(sum(numbers))


@pytest.mark.parametrize("transport", ["http", pytest.param("stdio", marks=pytest.mark.slow)])
async def test_json_text_is_read_only_where_no_text_is_allowed(tmp_path: Path, transport: str) -> None:
    async def answer(tool: str, **arguments: Any) -> str | None:
        result = await client.call_tool(tool, arguments)
        return None if result.is_error else result.content[0].text

    agent = Agent("tools")
    agent.capability("show")(show)
    agent.capability("greet")(greet)
    agent.task("total")(total)
    async with AsyncExitStack() as opened:
        node = Node(data=tmp_path, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket])
        await opened.enter_async_context(node)
        node.add(agent)
        gateway = await opened.enter_async_context(MCPGateway(node))
        words = ["-m", "gossamer", "mcp", "--data", str(tmp_path)]
        command = StdioServerParameters(command=sys.executable, args=words, env=environment())
        client = await opened.enter_async_context(Client(gateway.url if transport == "http" else command))

        for name, value in STRUCTURES.items():
            expected = await answer("show", **{name: value})
            for text in (json.dumps(value), f" \r\n\t{json.dumps(value, indent=1)}\n"):
                assert await answer("show", **{name: text}) == expected is not None, text
        assert await answer("greet", name="[1]", tags='["a"]') == "Person(name='[1]', tags=['a'], aliases=[])"
        assert await answer("greet", name="", aliases="[]") == "Person(name='', tags=[], aliases=['[]'])"
        assert await answer("total", numbers="[1, 2.0]") == "3"
        for name in TEXTS:
            assert f"{name!r}: '[1]'" in await answer("show", **{name: "[1]"})
        nested = ["[" * depth + "]" * depth for depth in (100, 300, 600, 900, 100_000)]
        for text in ("one", "", "[1", "{}", '["a"]', "[NaN]", '["\\ud800"]', '"[1]"', "null", "1", *nested):
            assert await answer("show", numbers=text) is None, text[:20]
            assert await answer("show", number=text) is None, text[:20]
