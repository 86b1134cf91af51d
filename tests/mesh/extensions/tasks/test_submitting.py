"""Submitting tasks: keys, priorities, schedules, limits, large values."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, KeyTaken, TaskContext, TaskFailed, TasksFull
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import add, owner_of


def test_one_key_is_one_task(world: World, mesh) -> None:
    ran = []

    def define(agent: Agent) -> None:
        @agent.task("note")
        async def note(ctx: TaskContext, text: str) -> str:
            ran.append(text)
            return text

    add(mesh, define)
    world.run_for(0.5)

    async def both() -> list:
        return await asyncio.gather(*(each.node.submit("note", {"text": "a"}, key="k") for each in mesh))

    tasks = world.run(both())
    assert len({each.id for each in tasks}) == 1
    assert [world.run(each.result()) for each in tasks] == ["a"] * 3 and ran == ["a"]
    with pytest.raises(KeyTaken, match="'k'"):
        world.run(mesh[0].node.submit("note", {"text": "b"}, key="k"))


def test_what_is_kept_with_a_task_is_read_on_any_node(world: World, mesh) -> None:
    task = world.run(mesh[0].node.submit("nothing", ttl=1.0, about={"who": "ada"}))
    with pytest.raises(TaskFailed):
        world.run(task.result())
    one, other = (each.node.task(task.id) for each in mesh[1:])
    world.run(one.refresh())
    assert one.about == {"who": "ada"} and one.notes == {}
    assert world.run(one.note("seen", 1)) == world.run(other.note("seen", 2)) == 1  # the first one stays
    world.run(task.refresh())
    assert task.notes == {"seen": 1}


def test_the_most_urgent_task_is_next(world: World, mesh) -> None:
    order = []

    def define(agent: Agent) -> None:
        @agent.task("work", max_concurrency=1)
        async def work(ctx: TaskContext, name: str) -> None:
            order.append(name)
            await asyncio.sleep(1.0)

    add(mesh[:1], define)
    world.run_for(0.5)
    for name in ("first", "low", "normal", "high", "low", "high"):
        priority = name if name != "first" else "normal"
        world.run(mesh[1].node.submit("work", name, priority=priority))
        world.run_for(0.01)
    world.run_for(10.0)
    assert order == ["first", "high", "high", "normal", "low", "low"]


def test_a_task_that_nobody_begins_in_time_expires(world: World, mesh) -> None:
    task = world.run(mesh[0].node.submit("nothing", ttl=5.0))
    with pytest.raises(TaskFailed, match="expired"):
        world.run(task.result())
    assert 5.0 < world.now < 9.0


def test_a_schedule_on_three_nodes_runs_once(world: World, mesh) -> None:
    ran = []

    def define(agent: Agent) -> None:
        @agent.task("tick", cron="* * * * *")
        async def tick(ctx: TaskContext) -> None:
            ran.append(round(world.now))

    add(mesh, define)
    world.run_for(300.0)
    assert ran == [60, 120, 180, 240, 300]


def test_too_many_waiting_tasks_are_refused(world: World, mesh, monkeypatch) -> None:
    monkeypatch.setattr("gossamer.mesh.extensions.tasks.scheduling.pending_count.PENDING_MAX", 20)

    async def fill() -> int:
        for number in range(100):
            await mesh[0].node.submit("nothing", number)
            await asyncio.sleep(0.5)
        return 100

    with pytest.raises(TasksFull, match="'default'"):
        world.run(fill())
    assert len(world.run(mesh[1].node.tasks())) in range(15, 40)


def test_large_values_become_blobs_by_themselves(world: World, mesh) -> None:
    size = 300_000

    def define(agent: Agent) -> None:
        async def double(text: str) -> str:
            return 2 * text

        @agent.task("double")
        async def work(ctx: TaskContext, text: str) -> str:
            text = await ctx.step("double", double, text)
            await ctx.checkpoint(text)
            assert await ctx.ask("right?", text, returns=bool)
            return text if ctx.restored == text else "lost"

    add(mesh[:2], define)
    world.run_for(0.5)
    task = world.run(mesh[2].node.submit("double", "t" * size))
    world.run_until(lambda: task.question == "right?", within=10.0)
    owner_of(world, task).kill()
    world.run_for(3.0)
    world.run(task.answer(True))
    assert world.run(task.result()) == "t" * 2 * size
