"""Behind a gateway: an internal child that only its parent reaches, its questions, and the bytes of a model."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")
pytest.importorskip("mcp", reason="needs gossamer[mcp]")

import httpx
from mcp import Client, MCPError
from pydantic import BaseModel

from gossamer import Agent, TaskContext
from gossamer.a2a import A2AGateway
from gossamer.mcp import MCPGateway
from tests.mesh.integrations.a2a.test_a2a import CARD
from tests.mesh.integrations.a2a.test_a2a_requests import INVALID, Shop, said
from tests.mesh.integrations.gateway.agents import two_nodes


class File(BaseModel):
    content: bytes


def store() -> Agent:
    agent = Agent("store")

    @agent.task("pack", internal=True)
    async def pack(ctx: TaskContext, item: str) -> str:
        return await ctx.ask(f"Size of {item}?", returns=str)

    @agent.task("order")
    async def order(ctx: TaskContext) -> str:
        sizes = await asyncio.gather(*[await ctx.submit(pack, item, name=item) for item in ("hat", "coat")])
        return " ".join([*sizes, await ctx.ask("Size of box?")])

    @agent.capability("copy")
    async def copy(files: list[File], folder: str = "") -> File:
        return files[0]

    return agent


def answer_to(text: str) -> str:
    return text.partition("Size of ")[2].partition("?")[0].upper()


async def test_an_a2a_client_answers_children_that_it_cannot_submit() -> None:
    shop = Shop()
    async with (
        two_nodes(store()) as (_, door),
        A2AGateway(door) as gateway,
        httpx.AsyncClient(timeout=None) as shop.http,
    ):
        shop.url = gateway.url
        card = (await shop.http.get(gateway.url + CARD)).json()
        assert {skill["id"] for skill in card["skills"]} == {"copy", "order"}
        assert await shop.send("hat", "pack") == INVALID
        task = await shop.send("", "order")
        for _ in range(3):
            task = await shop.send(answer_to(task["status"]["message"]["parts"][0]["text"]), task=task["id"])
        assert [artifact["parts"] for artifact in task["artifacts"]] == [[{"text": "HAT COAT BOX"}]]


async def test_an_mcp_client_answers_children_that_it_cannot_submit() -> None:
    async with two_nodes(store()) as (_, door), MCPGateway(door) as gateway, Client(gateway.url) as client:
        (answer_tool,) = {tool.name for tool in (await client.list_tools()).tools} - {"copy", "order"}
        with pytest.raises(MCPError):
            await client.call_tool("pack", {"item": "hat"})
        result: Any = await client.call_tool("order", {})
        for _ in range(3):
            text = result.content[0].text
            arguments = json.loads(text[text.index("{") :])
            result = await client.call_tool(answer_tool, {**arguments, "answer": answer_to(text)})
        assert result.content[0].text == "HAT COAT BOX"


async def test_the_bytes_of_a_model_are_read_as_they_are_written() -> None:
    async with two_nodes(store()) as (_, door), MCPGateway(door) as gateway, Client(gateway.url) as client:
        for sent, returned in (("/wD+", "/wD+"), ("no base64", "bm8gYmFzZTY0")):
            result = await client.call_tool("copy", {"files": [{"content": sent}]})
            assert result.structured_content == {"content": returned}


async def test_a2a_announces_no_base64_for_the_bytes_of_a_model_and_reads_them_as_text() -> None:
    shop = Shop()
    async with (
        two_nodes(store()) as (_, door),
        A2AGateway(door) as gateway,
        httpx.AsyncClient(timeout=None) as shop.http,
    ):
        shop.url = gateway.url
        message = said("", "copy", "") | {"parts": [{"data": {"files": [{"content": "test"}]}}]}
        assert '"dGVzdA=="' in json.dumps(await shop.ask("SendMessage", message=message))
