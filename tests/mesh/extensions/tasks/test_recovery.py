"""Nodes that die, restart or are cut off: their tasks go on."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from gossamer import Agent, TaskContext, TaskFailed, Uncertain
from gossamer.sim import World
from tests.mesh.extensions.tasks.support import (
    Press,
    Shop,
    add,
    events_of,
    holders_of,
    keepers_of,
    owner_of,
    result_of,
    start,
    step_until,
    submit,
)


def test_a_report_is_finished_by_the_other_machine(world: World, mesh) -> None:
    press = Press()
    for each in mesh[:2]:
        each.node.add(press.agent())
    world.run_for(0.5)
    task = world.run(mesh[2].node.submit("report", {"topic": "tea"}))
    world.run_until(lambda: press.ran["write"] == 1, within=3.0)
    owner = owner_of(world, task)
    owner.kill()
    world.run_until(lambda: task.question == "Publish this?", within=5.0)
    world.run(task.answer(True))
    assert world.run(task.result()) == "published tea: 2 sources"
    assert press.ran == {"search": 1, "write": 2, "publish": 1}


def test_a_payment_that_was_cut_short_is_not_repeated(world: World, mesh) -> None:
    paid = []

    def define(agent: Agent) -> None:
        async def pay() -> str:
            paid.append(1)
            await asyncio.sleep(2.0)
            return "paid"

        @agent.task("order")
        async def order(ctx: TaskContext) -> str:
            try:
                return await ctx.once("pay", pay)
            except Uncertain as unsure:
                return f"look at {unsure.step}"

    add(mesh, define)
    world.run_for(0.5)
    task = world.run(mesh[0].node.submit("order"))
    world.run_until(lambda: bool(paid), within=2.0)
    owner = owner_of(world, task)
    owner.kill()
    other = next(each for each in mesh if each.alive)
    assert world.run(other.node.task(task.id).result()) == "look at pay"
    assert paid == [1]


def test_a_long_loop_goes_on_at_its_checkpoint(world: World, mesh) -> None:
    done = []

    def define(agent: Agent) -> None:
        @agent.task("count")
        async def count(ctx: TaskContext, to: int) -> int:
            at = ctx.restored or 0
            while at < to:
                await asyncio.sleep(0.1)
                done.append(at)
                at += 1
                ctx.progress(at / to, f"{at} of {to}")
                assert await ctx.checkpoint(at) >= 2
            return at

    add(mesh[:2], define)
    world.run_for(0.5)
    task = world.run(mesh[2].node.submit("count", 40))
    watching = world.start(events_of(mesh[2].node.task(task.id)))
    world.run_until(lambda: len(done) == 20, within=5.0)
    owner_of(world, task).kill()
    assert world.run(task.result()) == 40
    assert len(done) in (40, 41) and sorted(set(done)) == list(range(40)), "at most the item under way ran twice"
    world.run_until(watching.done, within=1.0)
    events = watching.result()
    assert [each.seq for each in events] == list(range(1, len(events) + 1))
    assert [each.progress for each in events] == sorted(each.progress for each in events)
    assert (events[-1].state, events[-1].progress, events[-1].value) == ("completed", 1.0, 40)
    assert world.run(events_of(mesh[2].node.task(task.id), 5)) == events[5:]


def test_a_task_that_kills_its_nodes_kills_three(world: World) -> None:
    nodes, killed = world.spawn(5), []

    def define(agent: Agent) -> None:
        @agent.task("poison")
        async def poison(ctx: TaskContext) -> None:
            victim = next(each for each in nodes if each.alive and each.node is agent.node)
            killed.append(victim.name)
            world.loop.call_later(0.0, victim.kill)
            await asyncio.sleep(100.0)

    add(nodes, define)
    world.run_for(1.0)
    task = world.run(nodes[0].node.submit("poison"))
    world.run_for(10.0)
    assert len(killed) == 3, killed
    rest = next(each for each in nodes if each.alive)
    with pytest.raises(TaskFailed, match="3 nodes died"):
        world.run(rest.node.task(task.id).result())


def test_a_node_that_is_restarted_at_once_has_lost_its_tasks(world: World, mesh) -> None:
    ran = []

    def define(agent: Agent) -> None:
        @agent.task("work")
        async def work(ctx: TaskContext) -> str:
            ran.append(agent.node.name)
            await asyncio.sleep(5.0)
            return "done"

    add(mesh[:1], define)
    world.run_for(0.5)
    task = world.run(mesh[2].node.submit("work"))
    world.run_until(lambda: bool(ran), within=1.0)
    mesh[0].kill()
    mesh[0].restart()
    add(mesh[:1], define)
    assert world.run(task.result()) == "done"
    assert len(ran) == 2 and world.now < 14.0


def test_in_a_short_cut_one_side_goes_on(world: World, mesh) -> None:
    """The owner is alone: the other side has two of three keepers, and goes on; the owner stops at its next step."""
    ran = []

    def define(agent: Agent) -> None:
        async def work(at: int) -> None:
            await asyncio.sleep(1.0)
            ran.append((at, agent.node.name))

        @agent.task("steps")
        async def steps(ctx: TaskContext) -> str:
            for at in range(20):
                await ctx.step(f"{at}", work, at)
            return agent.node.name

    add(mesh, define)
    world.run_for(0.5)
    task = world.run(mesh[0].node.submit("steps"))
    world.run_until(lambda: len(ran) == 3, within=5.0)
    owner = owner_of(world, task)
    others = [each for each in mesh if each is not owner]
    with world.partition([owner], others):
        world.run_for(25.0)
    other = others[0].node.task(task.id)
    assert world.run(other.result()) != owner.name
    world.run_for(5.0)
    repeated = Counter(at for at, _ in ran)
    # the owner notices the cut later than it happens, and goes on meanwhile
    assert set(repeated) == set(range(20)) and sum(repeated.values()) <= 26, ran
    alone = [at for at, name in ran if name == owner.name]
    assert len(alone) < 12 and alone == sorted(alone)


@pytest.mark.parametrize("after_ms", range(0, 60, 10))
@pytest.mark.parametrize("end", ["begin_stop", "kill"])
def test_a_task_that_has_just_begun_stays_when_its_coordinator_ends(world: World, end: str, after_ms: int) -> None:
    """Its owner has not written the start yet, so the next coordinator does not know of it."""
    shop = Shop()
    nodes = start(world, 5, shop)
    task = submit(world, nodes[0], steps=1)
    step_until(world, lambda: shop.ran)
    coordinator = keepers_of(world, holders_of(world, task)[0], task)[0]
    world.run_for(after_ms / 1000)
    getattr(coordinator, end)()
    assert result_of(world, next(each for each in nodes if each is not coordinator), task) == "pay"
    assert shop.ran == {"step 0": 1, "pay": 1}
