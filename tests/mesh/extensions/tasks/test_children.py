"""Child tasks, and tasks that wait for other tasks or call agents."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest

from gossamer import Agent, Fatal, Node, TaskCanceled, TaskContext, TaskFailed, UnknownTask
from gossamer.sim import World, survives
from tests import inside
from tests.mesh.extensions.tasks.support import owner_of, result_of, start, step_until, submit
from tests.mesh.extensions.tasks.test_threads import NEVER_S, node_with


@dataclass
class Page:
    number: int


def fan_out(world: World, parents: int, limit: int | None) -> None:
    ran, agent = Counter[tuple[int, int]](), Agent("worker", max_concurrency=limit)

    @agent.task("page")
    async def page(document: int, number: int) -> Page:
        ran[document, number] += 1
        return Page(number)

    @agent.task("document")
    async def document(ctx: TaskContext, number: int) -> int:
        pages = [await ctx.submit(page, {"document": number, "number": n}, name=f"page-{n}") for n in range(10)]
        return sum(each.number for each in await asyncio.gather(*pages))

    nodes = world.spawn(3)
    world.run_for(2.0)
    tasks = [submit(world, nodes[0], "document", number=number) for number in range(parents)]
    nodes[1].node.add(agent)
    assert [world.run(each.result(), 3600.0) for each in tasks] == [45] * parents
    assert len(ran) == 10 * parents and {*ran.values()} == {1}


@pytest.mark.parametrize("limit", [None, 1])
def test_parents_end_although_their_children_exceed_the_limit_of_pending_tasks(
    world: World, monkeypatch: pytest.MonkeyPatch, limit: int | None
) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.scheduling.pending_count.PENDING_MAX", 20)
    fan_out(world, 5, limit)


@pytest.mark.soak
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("limit", [None, 1])
def test_a_thousand_parents_with_ten_children_each_end(world: World, limit: int | None) -> None:
    fan_out(world, 1000, limit)


class Family:
    """A parent with an attached and a detached child, which ends as its answer says."""

    def __call__(self, agent: Agent) -> None:
        @agent.task("child")
        async def child(ctx: TaskContext) -> None:
            await ctx.sleep(3600)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> None:
            await ctx.submit(child, name="attached")
            await ctx.submit("child", name="detached", detached=True)
            if await ctx.ask("fail?"):
                raise Fatal("as answered")


def states_of_children(world: World, node: Any, task: Any) -> list[str]:
    world.run_for(1.0)
    return [world.run(node.node.task(each.id).refresh()).state for each in world.run(task.refresh()).children]


@pytest.mark.parametrize("end", ["completed", "failed", "canceled"])
def test_open_children_are_canceled_when_their_parent_ends_unless_detached(world: World, end: str) -> None:
    node, *_ = start(world, 3, Family())
    task = submit(world, node, "parent")
    world.run_until(lambda: task.question)
    assert [(each.name, each.task, each.detached) for each in task.status.children] == [
        ("attached", "child", False),
        ("detached", "child", True),
    ]
    assert world.run(node.node.task(task.status.children[0].id).refresh()).parent == task.id
    world.run(task.cancel() if end == "canceled" else task.answer(end == "failed"))
    world.run_until(lambda: task.state == end)
    assert states_of_children(world, node, task) == ["canceled", "scheduled"]


def test_children_are_canceled_although_no_node_can_run_their_parent_any_more(world: World) -> None:
    node, worker, _ = start(world, 3, Family(), workers={"n2"})
    task = submit(world, node, "parent")
    world.run_until(lambda: task.question)
    assert states_of_children(world, node, task) == ["scheduled", "scheduled"]
    worker.kill()
    world.run(task.cancel())
    with pytest.raises(TaskCanceled):
        result_of(world, node, task)
    world.run_for(5.0)
    assert states_of_children(world, node, task) == ["canceled", "scheduled"]


def test_a_parent_gets_the_result_of_a_child_that_was_removed_long_ago(world: World) -> None:
    ran = []

    def define(agent: Agent) -> None:
        @agent.task("child", keep=1)
        async def child() -> bytes:
            ran.append(1)
            return bytes(200_000)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> int:
            handle = await ctx.submit(child)
            await ctx.ask("continue?")
            return len(await handle)

    nodes = start(world, 3, define)
    task = submit(world, nodes[0], "parent")
    world.run_until(lambda: task.question)
    world.run_for(130.0)
    with pytest.raises(UnknownTask):
        world.run(nodes[0].node.task(task.status.children[0].id).refresh())
    owner_of(world, task).kill()
    node = next(each for each in nodes if each.alive)
    world.run(node.node.task(task.id).answer(True))
    assert (result_of(world, node, task), ran) == (200_000, [1])


def test_a_retry_of_the_parent_retries_the_failed_child_and_resumes_the_canceled_one(world: World) -> None:
    ran = Counter[str]()

    def define(agent: Agent) -> None:
        @agent.task("child", retries=0)
        async def child(ctx: TaskContext, name: str, seconds: float) -> str:
            await ctx.once("pay", ran.update, [name])
            await ctx.sleep(seconds)
            if name == "fails" and ctx.attempt == 1:
                raise ValueError("not yet")
            return name

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> list[str]:
            plan = {"early": 0.0, "fails": 1.0, "late": 5.0}
            children = [await ctx.submit(child, {"name": it, "seconds": plan[it]}, name=it) for it in plan]
            return await asyncio.gather(*children)

    node, *_ = start(world, 3, define)
    task = submit(world, node, "parent")
    with pytest.raises(TaskFailed, match="not yet"):
        world.run(task.result())
    assert [each.step for each in task.status.attempts] == ["fails"]
    world.run(task.retry())
    assert result_of(world, node, task) == ["early", "fails", "late"]
    assert ran == {"early": 1, "fails": 1, "late": 1}


def test_a_parent_that_waits_is_not_blamed_for_the_deaths_of_its_owners(world: World) -> None:
    def define(agent: Agent) -> None:
        @agent.task("parent")
        async def parent(ctx: TaskContext) -> None:
            await (await ctx.submit("offered by no agent"))

    node, worker, _ = start(world, 3, define, workers={"n2"})
    task = submit(world, node, "parent")
    world.run_until(lambda: task.state == "processing")
    for _ in range(4):
        world.run_for(5.0)
        assert task.state == "processing"
        assert task.reason.startswith("it waits for a child; open are 'offered by no agent'; no agent offers the task")
        worker.kill()
        worker.restart()
    world.run_for(5.0)
    assert task.status.starts == 5


@pytest.mark.parametrize("where", ["function", "step", "events"])
def test_a_task_that_awaits_any_other_task_holds_no_slot(world: World, where: str) -> None:
    agent = Agent("worker", max_concurrency=1)

    @agent.task("inner")
    async def inner() -> int:
        return 7

    async def wait() -> int:
        task = agent.node.task((await agent.node.submit(inner)).id)
        return [each.value async for each in task.events()][-1] if where == "events" else await task

    @agent.task("outer", timeout=60)
    async def outer(ctx: TaskContext) -> int:
        return await (ctx.step("wait", wait) if where == "step" else wait())

    (node,) = world.spawn(1)
    node.node.add(agent)
    assert world.run(submit(world, node, "outer").result(), 10.0) == 7


async def test_plain_functions_have_children_wait_for_tasks_and_call_agents() -> None:
    agent, other = Agent("worker", max_concurrency=1), Agent("other")

    @other.capability("square")
    def square(number: int) -> Page:
        return Page(number * number)

    @agent.task("page", retries=0)
    def page(number: int) -> Page:
        return agent.node.call("square", number, returns=Page)

    def wait(number: int) -> Page:
        return agent.node.submit(page, number).result()

    @agent.task("plain", retries=0)
    def plain(ctx: TaskContext) -> list[Page]:
        child = ctx.submit(page, 1)
        called = ctx.step("call", agent.node.call, "square", 4, returns=Page)
        return [child.result(), wait(2), ctx.step("wait", wait, 3), called, child.result(timeout=NEVER_S)]

    @agent.task("async", retries=0)
    async def not_plain(ctx: TaskContext) -> list[int]:
        called = await ctx.step("call", agent.node.call, "square", 5, returns=Page)
        return [called.number, (await ctx.step("wait", wait, 6)).number]

    async with node_with(agent) as node:
        node.add(other)
        assert await (await node.submit(plain)).result(NEVER_S) == [*map(Page, (1, 4, 9, 16, 1))]
        assert await (await node.submit(not_plain)).result(NEVER_S) == [25, 36]


@pytest.mark.parametrize("is_child", [True, False])
async def test_a_cancel_reaches_a_thread_that_waits_for_a_task(is_child: bool) -> None:
    agent, cleaned = Agent("worker", max_concurrency=1), []

    @agent.task("inner")
    async def inner(ctx: TaskContext) -> None:
        is_running.set()  # so the outer task has given up its slot
        await ctx.ask("never answered")

    @agent.task("outer")
    def outer(ctx: TaskContext) -> None:
        try:
            (ctx.submit(inner) if is_child else agent.node.submit(inner)).result()
        finally:
            ctx.step("clean up", cleaned.append, True)

    is_running = asyncio.Event()
    node: Node
    async with node_with(agent) as node, asyncio.timeout(NEVER_S):
        task = await node.submit(outer)
        await is_running.wait()
        await task.cancel()
        with pytest.raises(TaskCanceled):
            await task
    assert cleaned == [True]


@pytest.mark.slow
def test_survives_follows_children_of_other_agents_and_answers_them() -> None:
    agent, other = Agent("parents"), Agent("children")

    @other.task("child")
    async def child(ctx: TaskContext) -> int:
        return await ctx.ask("number?", returns=int)

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> int:
        with suppress(ZeroDivisionError):
            await ctx.options(retries=0).step("divide", divmod, 1, 0)
        return await (await ctx.submit(child))

    found = survives(parent, answers={"number?": 3}, agents=[other], faults=["kill"])
    assert found.result == 3 and found.kills >= 4  # at its start, and after the step, the submission and the wait


@pytest.mark.parametrize("seed", [2, 3])  # with these, the first keeper has the child before any other
def test_a_child_whose_creation_is_repeated_while_members_come_runs_once(seed: int) -> None:
    """Only the first keeper has the child when it crashes. Its copy must not become a second task."""
    paid, workers = [], [f"n{number}" for number in range(1, 4)]

    def define(agent: Agent) -> None:
        @agent.task("child")
        async def child(ctx: TaskContext) -> None:
            await ctx.once("pay", paid.append, ctx.id)

        @agent.task("parent")
        async def parent(ctx: TaskContext) -> None:
            await ctx.sleep(1.0)
            await (await ctx.submit(child, name="child"))

    def holders() -> list:
        return [each for each in near if any(not key.startswith(task.id) for key in inside.open_keys(each.node))]

    with World(seed) as world:
        nodes = start(world, 9, define, workers)
        with world.partition(near := nodes[:3], nodes[3:]):
            world.run_for(10.0)
            task = submit(world, near[0], "parent")
            world.run_for(0.9)
            step_until(world, holders)
            (first,) = holders()
            link = world.partition([first], [each for each in nodes if each is not first])
        world.run_for(3.0)
        first.kill()
        link.remove()
        world.run_for(30.0)
        first.restart()
        world.run_for(60.0)
        result_of(world, nodes[-1], task)
        assert len(paid) == 1


@pytest.mark.parametrize("in_step", [False, True])
def test_a_replay_does_not_resume_a_child_that_its_parent_has_paused_since(world: World, in_step: bool) -> None:
    effects, runs, agent = [], Counter[str](), Agent("worker")

    @agent.task("child")
    async def child(ctx: TaskContext) -> None:
        await ctx.sleep(4)
        await ctx.once("act", effects.append, "child")

    @agent.task("parent")
    async def parent(ctx: TaskContext) -> None:
        async def steer() -> None:
            handle = await ctx.submit(child)
            for number, command in enumerate((handle.pause, handle.resume, handle.pause)):
                await command()
                await ctx.sleep(1, name=str(number))
            await ctx.sleep(20, name="long")
            runs.update(["parent"])
            if runs["parent"] == 1:
                raise ConnectionError
            await ctx.once("allow", effects.append, "parent")
            await handle.resume()
            await handle

        await (ctx.step("steer", steer) if in_step else steer())

    (host,) = world.spawn()
    host.node.add(agent)
    world.run(submit(world, host, "parent").result(), 120.0)
    assert effects == ["parent", "child"]
