"""`task check` finds no fault in unchanged code while a canceled task cleans up."""

import asyncio

import pytest

from gossamer import Agent, TaskContext
from gossamer.mesh.extensions.tasks.cli.task_check import check_task
from gossamer.sim import World

pytestmark = pytest.mark.pure


def test_a_task_fits_after_the_once_of_its_clean_up(world: World) -> None:
    agent, closed = Agent("shop"), []

    async def close():
        closed.append("session")

    @agent.task("order")
    async def order(ctx: TaskContext) -> None:
        try:
            await ctx.ask("Ship it?")
        finally:
            await ctx.once("close", close)
            await ctx.step("report", asyncio.sleep, 600)

    (host,) = world.spawn(1)
    host.node.add(agent)
    task = world.run(host.node.submit("order"))
    world.run_for(2)
    world.run(task.cancel())
    world.run_for(2)
    assert closed == ["session"]
    assert world.run_in(host, check_task(host.node.task(task.id), [agent])).result == "fits"
