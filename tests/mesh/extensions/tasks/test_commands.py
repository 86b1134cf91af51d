"""Commands to a task: pause, cancel and drain; and versions of its code."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, TaskCanceled, TaskContext, TaskOver
from gossamer.mesh.extensions.agents.wire import DRAIN
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import add, owner_of


def test_a_paused_task_stays_so_when_its_node_dies(world: World, mesh) -> None:
    done = []

    def define(agent: Agent) -> None:
        @agent.task("steps")
        async def steps(ctx: TaskContext) -> str:
            for at in range(10):

                async def work(at: int = at) -> None:
                    await asyncio.sleep(0.5)
                    done.append(at)

                await ctx.step(f"step {at}", work)
            return "done"

    add(mesh[:2], define)
    world.run_for(0.5)
    task = world.run(mesh[2].node.submit("steps"))
    world.run_until(lambda: len(done) == 3, within=5.0)
    world.run(task.pause("ann"))
    world.run_until(lambda: task.state == "paused", within=1.0)
    assert "paused" in task.reason and "by ann" in task.reason and len(done) == 4
    owner_of(world, task).kill()
    world.run_for(20.0)
    assert len(done) == 4 and task.state == "paused"
    world.run(task.resume())
    assert world.run(task.result()) == "done"
    assert done == list(range(10))


def test_a_task_is_canceled_where_it_stands_and_while_it_waits(world: World, mesh) -> None:
    ended = []

    def define(agent: Agent) -> None:
        @agent.task("sleep")
        async def sleep(ctx: TaskContext) -> None:
            try:
                await asyncio.sleep(100.0)
            finally:
                ended.append(ctx.id)

    add(mesh[:2], define)
    world.run_for(0.5)
    task, other = (world.run(mesh[2].node.submit(name)) for name in ("sleep", "unknown"))
    world.run_for(1.0)
    assert (task.state, other.state) == ("pending", "pending")  # as last heard
    world.run_for(0.1)
    assert (task.state, other.state) == ("processing", "pending")
    assert "no agent" in other.reason and "'unknown'" in other.reason
    for each in (task, other):
        world.run(each.cancel("ann"))
        with pytest.raises(TaskCanceled, match="by ann"):
            world.run(each.result())
    assert ended == [task.id]
    with pytest.raises(TaskOver, match="is canceled"):
        world.run(task.cancel())


def test_a_drained_node_hands_its_tasks_over(world: World, mesh) -> None:
    def define(agent: Agent) -> None:
        @agent.task("sleepy")
        async def sleepy(ctx: TaskContext) -> str:
            await ctx.sleep(30.0)
            return agent.node.name

    add(mesh[:2], define)
    world.run_for(0.5)
    began = world.now
    task = world.run(mesh[2].node.submit("sleepy"))
    world.run_for(3.0)
    owner = owner_of(world, task)
    world.run(mesh[2].node.request(owner.node.id, DRAIN, True))
    world.run_for(2.0)
    assert owner_of(world, task) is not owner and task.state == "scheduled"
    assert world.run(task.result()) != owner.name
    assert 30.0 < world.now - began < 32.0, "the sleep was not begun anew"
    assert task.status.owner.deaths == 0


def test_a_task_stays_with_its_version(world: World, mesh) -> None:
    def versions(agent: Agent, *numbers: int) -> None:
        for number in numbers:

            @agent.task("report", version=number)
            async def report(ctx: TaskContext, number: int = number) -> int:
                await ctx.ask("go on?")
                return number

    add(mesh[:1], lambda agent: versions(agent, 1))
    world.run_for(0.5)
    old = world.run(mesh[2].node.submit("report"))
    world.run_until(lambda: old.question == "go on?", within=2.0)
    mesh[0].kill()
    add(mesh[1:2], lambda agent: versions(agent, 2))
    world.run_for(5.0)
    new = world.run(mesh[2].node.submit("report"))
    world.run_until(lambda: new.question == "go on?", within=2.0)
    assert old.state == "recovering"
    assert "not answer" in old.reason and "no agent" in old.reason and old.reason.endswith(": disconnected")
    mesh[0].restart()
    add(mesh[:1], lambda agent: versions(agent, 1, 2))
    for task, result in ((old, 1), (new, 2)):
        world.run(task.answer(True))
        assert world.run(task.result()) == result
