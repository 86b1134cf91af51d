"""The results of steps, questions, tasks and calls have the types that a type checker expects of them."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, assert_type

import pytest

from gossamer import Agent, Node, TaskContext, TaskHandle, UnexpectedResult
from gossamer.blocking import BlockingTaskContext, BlockingTaskHandle

LOCAL: dict[str, Any] = {"mesh": "types-of-tasks", "listen": "127.0.0.1:0", "discovery": False}
agent = Agent("worker")


@dataclass
class Page:
    number: int


@agent.task("page")
@agent.capability("page")
def page(number: int) -> Page:
    return Page(number)


@agent.capability("pages")
async def pages() -> AsyncIterator[Page]:
    yield Page(1)


async def turn(current: Page) -> Page:
    return Page(current.number + 1)


@agent.task("book", retries=0)
async def book(ctx: TaskContext) -> list[Page]:
    first = assert_type(await ctx.step("first", page, 1), Page)
    second = assert_type(await ctx.once("second", turn, first), Page)
    third = assert_type(await ctx.options(retries=1).step("third", turn, current=second), Page)
    fourth = assert_type(await assert_type(await ctx.submit(page, 4), TaskHandle[Page]), Page)
    fifth = assert_type(await (await ctx.submit("page", 5, name="fifth", returns=Page)), Page)
    return [await turn(each) for each in (third, fourth, fifth)]


@agent.task("leaflet", retries=0)
def leaflet(ctx: BlockingTaskContext) -> list[Page]:
    ctx.sleep(0)
    first = assert_type(ctx.step("first", page, 1), Page)
    second = assert_type(ctx.options(timeout=60).once("second", turn, first), Page)
    child = assert_type(ctx.submit(page, 3), BlockingTaskHandle[Page])
    return [first, second, child.result()]


async def only_for_the_type_checker(ctx: TaskContext, task: TaskHandle) -> None:
    assert_type(await ctx.ask("which?", returns=Page), Page)
    assert_type(await ctx.ask("which?", None, bool), bool)
    assert_type(await ctx.ask("anything?"), Any)
    assert_type(await task, Any)
    await ctx.step("wrong", page, "one")  # type: ignore[call-overload]


@pytest.mark.slow
def test_a_type_checker_knows_the_types_on_this_page() -> None:
    pytest.importorskip("mypy", reason="mypy is not installed (extra `dev`)")
    command = [sys.executable, "-m", "mypy", __file__]
    done = subprocess.run(command, cwd=Path(__file__).parents[4], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


async def test_results_have_their_types() -> None:
    async with Node(**LOCAL) as node:
        node.add(agent)
        task = assert_type(await node.submit(book), TaskHandle[list[Page]])
        assert assert_type(await task, list[Page]) == [Page(4), Page(5), Page(6)]
        assert assert_type(await node.task(task.id), Any)[0] == {"number": 4}
        assert assert_type(await node.task(task.id, returns=list[Page]), list[Page])[0] == Page(4)
        assert assert_type(await node.task(task.id).result(returns=list[Page]), list[Page])[0] == Page(4)
        assert assert_type(await (await node.submit("page", 1, returns=Page)), Page) == Page(1)
        assert assert_type(await node.call("page", 1, returns=Page), Page) == Page(1)
        assert await node.call("page", 1, returns=Page | None) == Page(1)
        assert [each async for each in node.call("pages", stream=True, returns=Page)] == [Page(1)]
        with pytest.raises(UnexpectedResult, match=r"'page'.*completed.*`int`") as raised:
            await node.call("page", 1, returns=int)
        assert raised.value.value == {"number": 1}


def test_results_have_their_types_without_asyncio() -> None:
    with Node(**LOCAL) as node:
        node.add(agent)
        task = assert_type(node.submit(page, 1), BlockingTaskHandle[Page])
        assert assert_type(task.result(), Page) == Page(1)
        assert assert_type(node.submit(book).result(), list[Page])[0] == Page(4)
        assert node.submit(leaflet).result() == [Page(1), Page(2), Page(3)]
        assert assert_type(node.task(task.id, returns=Page).result(), Page) == Page(1)
        assert assert_type(node.call("page", 1, returns=Page), Page) == Page(1)
