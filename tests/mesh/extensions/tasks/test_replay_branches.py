"""A new effect waits for the recorded ones of the other branches, and no longer."""

import asyncio

import pytest

from gossamer import Agent, Node, TaskContext
from gossamer.sim import World

pytestmark = pytest.mark.pure


def test_a_short_timeout_outlasts_the_wait_for_another_branch(world: World) -> None:
    """A new `once` waits until the other branch has replayed its own. That wait used up the timeout in each replay."""
    effects, starts = [], []

    async def pay(name):
        effects.append(name)

    def program(name, **options):
        node = Node(name, **options)
        agent = node.add(Agent("shop"))

        @agent.task("order")
        async def order(ctx: TaskContext) -> None:
            starts.append(name)

            async def new():
                if len(starts) > 1:
                    async with asyncio.timeout(0.6):
                        await ctx.once("new", pay, "new")

            async def recorded():
                await asyncio.sleep(0.4)
                await ctx.once("recorded", pay, "recorded")
                await ctx.sleep(60, "wait")

            await asyncio.gather(new(), recorded())

        return node

    (host,) = world.spawn(1, program=program)
    id = world.run(host.node.submit("order")).id
    world.run_for(5)
    host.kill()
    host.restart()
    world.run_for(100)
    assert world.run(host.node.task(id).refresh()).state == "completed"
    assert effects == ["recorded", "new"] and len(starts) == 2
