"""The first of 30 orders fails. Its undo must not wait for the 29 later ones, but an urgent task still goes first."""

import asyncio
import logging
import sys

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop", max_concurrency=1)
began = []


@agent.task("work")
async def work(ctx: TaskContext, what: str) -> None:
    began.append(what)
    await ctx.step("work", asyncio.sleep, 2)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.undo("payment", work, "undo")
    await ctx.step("pack", asyncio.sleep, 5)
    raise Fatal("out of stock")


with World(seed=1) as world:
    (shop,) = world.spawn(1)
    shop.node.add(agent)
    world.run_for(5)
    world.run(shop.node.submit("order"))
    world.run_for(1)
    for priority in ["normal"] * 29 + ["high"] * 3:
        world.run(shop.node.submit("work", priority, priority=priority))
    world.run_for(90)
place = began.index("undo")
sys.exit(0 if 3 <= place <= 5 else f"the undo began after {place} tasks, of which 3 were urgent")
