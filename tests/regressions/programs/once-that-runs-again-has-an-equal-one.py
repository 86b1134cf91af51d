"""Two instalments are equal. The first is interrupted, and is run again. 0.6 then held the task before the second."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
paid = []


async def pay(amount: int) -> None:
    await asyncio.sleep(2)
    paid.append(amount)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.once("first", pay, 50)
    await ctx.once("second", pay, 50)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(1)
    machine.kill()
    machine.restart()
    machine.node.add(agent)
    world.run_for(10)
    task = machine.node.task(id)
    world.run(task.resolve("first", run_again=True))
    world.run_for(10)  # 0.6 continued at its next try, after half a minute
    state, reason = world.run(task.refresh()).state, task.reason
assert (state, paid) == ("completed", [50, 50]), (state, paid, reason)
