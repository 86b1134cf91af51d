"""Tasks that are plain functions, on real nodes."""

from __future__ import annotations

import asyncio
import threading
from contextlib import suppress
from functools import wraps

import pytest

from gossamer import Agent, Node, TaskContext, TaskFailed
from gossamer.mesh.extensions.agents.wire import DRAIN

NEVER_S = 60.0  # only what hangs takes this long


def node_with(agent: Agent) -> Node:
    node = Node("a", mesh="threads-of-tasks", discovery=False, listen="127.0.0.1:0")
    node.add(agent)
    return node


async def test_a_plain_function_uses_its_context_without_await() -> None:
    agent = Agent("worker")

    def search(topic: str) -> list[str]:
        return [topic]

    @agent.task("report")
    def report(ctx: TaskContext, topic: str) -> list[str]:
        ctx.progress(0.5, "half")
        found = ctx.step("search", search, topic)
        ctx.checkpoint(found)
        ctx.emit("a part")
        return [*found, ctx.restored[0]]

    async with node_with(agent) as node:
        task = await node.submit("report", {"topic": "tea"})
        assert await task == ["tea", "tea"]
        events = [(each.text, each.value) async for each in task.events()]
    assert ("half", None) in events and any(value == "a part" for _, value in events)


async def test_more_plain_tasks_than_a_thread_pool_has_threads_run_at_once() -> None:
    agent, all_here = Agent("worker"), threading.Barrier(40)

    @agent.task("meet")
    def meet(ctx: TaskContext) -> int:
        return ctx.step("wait", all_here.wait, NEVER_S)

    async with node_with(agent) as node:
        tasks = [await node.submit("meet") for _ in range(40)]
        assert sorted([await each for each in tasks]) == [*range(40)]


@pytest.mark.parametrize("is_in_a_once", [False, True])
@pytest.mark.parametrize("error", [StopIteration, SystemExit])
async def test_errors_that_asyncio_treats_specially_fail_the_task(error: type, is_in_a_once: bool) -> None:
    agent = Agent("worker")

    def fail() -> None:
        raise error(2)

    @agent.task("fail", retries=0)
    def task(ctx: TaskContext) -> None:
        ctx.once("fail", fail) if is_in_a_once else fail()

    async with node_with(agent) as node:
        with pytest.raises(TaskFailed, match=f"(?i){'exit' if error is SystemExit else 'StopIteration'}"):
            await (await node.submit("fail"))


@pytest.mark.parametrize("how", ["timeout", "drain"])
async def test_a_thread_that_outlives_its_attempt_begins_no_further_step(how: str) -> None:
    """Also if it catches the errors of its steps, to skip bad items."""
    agent, ran = Agent("worker"), []
    began, may_return, ended = threading.Event(), threading.Event(), threading.Event()

    @agent.task("items", timeout=0.05 if how == "timeout" else None, retries=0)
    def items(ctx: TaskContext) -> None:
        try:
            began.set()
            may_return.wait(NEVER_S)
            for name in "ab":
                with suppress(Exception):
                    ctx.step(name, ran.append, name)
            ran.append("end")
        finally:
            ended.set()

    async with node_with(agent) as node:
        task = await node.submit("items")
        await asyncio.to_thread(began.wait, NEVER_S)
        if how == "timeout":
            with pytest.raises(TaskFailed, match="ran longer"):
                await task
        else:
            drained = asyncio.ensure_future(node.request(node.id, DRAIN, True, timeout=NEVER_S))
            while node.agents()[0].is_callable:  # noqa: ASYNC110 - a few turns of the loop
                await asyncio.sleep(0)
        may_return.set()
        if how == "drain":
            await drained
        assert await asyncio.to_thread(ended.wait, NEVER_S) and not ran


async def test_a_plain_step_that_took_too_long_begins_nothing_more() -> None:
    agent, effects, refunded, ended = Agent("worker"), [], threading.Event(), threading.Event()

    @agent.task("order")
    def order(ctx: TaskContext) -> None:
        def pack() -> None:
            try:
                refunded.wait(NEVER_S)
                ctx.once("ship", effects.append, "ship")
            finally:
                ended.set()

        try:
            ctx.options(timeout=0.01, retries=0).step("pack", pack)
        except TimeoutError:
            ctx.once("refund", effects.append, "refund")
        refunded.set()
        ended.wait(NEVER_S)

    async with node_with(agent) as node:
        await (await node.submit("order"))
    assert effects == ["refund"]


async def test_an_async_function_under_a_plain_decorator_is_an_async_task() -> None:
    agent, effects, waits = Agent("worker"), [], asyncio.Event()

    async def order(ctx: TaskContext) -> None:
        try:
            await ctx.step("pay", effects.append, "pay")
            waits.set()
            await asyncio.Event().wait()
        finally:
            waits.set()
            await ctx.once("refund", effects.append, "refund")

    @agent.task("order")
    @wraps(order)
    def decorated(*arguments, **named):
        return order(*arguments, **named)

    async with node_with(agent) as node:
        task = await node.submit("order")
        await waits.wait()
        await task.cancel()
        with pytest.raises(TaskFailed, match="canceled"):
            await task
    assert effects == ["pay", "refund"]
