"""Three tasks share an agent with one slot, and their only node stops. Its grace is enough for all."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
charged = []


@agent.capability("charge", max_concurrency=1)
async def charge(number: int) -> None:
    await asyncio.sleep(9 if number == 0 else 0)  # until shortly before the grace period ends
    charged.append(number)


@agent.task("order")
async def order(ctx: TaskContext, number: int) -> None:
    await ctx.once("charge", agent.node.call, "charge", number)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    for number in range(3):
        world.run(machine.node.submit("order", number))
    world.run_for(0.5)
    machine.stop()
assert sorted(charged) == [0, 1, 2], charged
