"""Slots of agents: none is free while a task waits for one."""

from __future__ import annotations

import asyncio

import pytest

from gossamer import Agent, TaskContext
from gossamer.sim import World

LENGTHS = [1.0, 1.1, 1.2] * 3


def worker() -> Agent:
    agent = Agent("worker", max_concurrency=1)

    @agent.task("work")
    async def work(seconds: float) -> None:
        await asyncio.sleep(seconds)

    return agent


@pytest.mark.parametrize("seed", range(0, 60, 6))
def test_two_agents_are_busy_as_long_as_tasks_wait(seed: int) -> None:
    """Each node coordinates some of the tasks. A free slot must be offered to the next one, if the first has none."""
    with World(seed=seed) as world:
        nodes = world.spawn(4)
        for each in nodes[:2]:
            each.node.add(worker())
        world.run_for(13.0)

        async def run() -> None:
            tasks = [await nodes[number % 4].node.submit("work", length) for number, length in enumerate(LENGTHS)]
            await asyncio.gather(*(each.result() for each in tasks))

        began = world.now
        world.run(run())
        assert world.now - began < (sum(LENGTHS) + max(LENGTHS)) / 2 + 0.2  # both end at about the same time


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_lock_that_is_held_without_a_slot_is_reported_once(world: World, caplog, is_shared: bool) -> None:
    """A long line that moves is not reported."""
    agent, lock = Agent("worker", max_concurrency=1), asyncio.Lock()

    @agent.task("work")
    async def work(ctx: TaskContext) -> None:
        async with lock if is_shared else asyncio.Lock():
            await ctx.sleep(2.0)
        await ctx.step("work", asyncio.sleep, 20.0)

    (node,) = world.spawn(1)
    node.node.add(agent)
    for _ in range(4):
        world.run_in(node, node.node.submit("work"))
    world.run_for(100.0)
    assert caplog.text.count("lock or semaphore") == is_shared
