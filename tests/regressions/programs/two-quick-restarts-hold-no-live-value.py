"""An approval shows the time. After two quick restarts, the order is still paid, and only once."""

import asyncio
import logging
import time

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
packed = []
paid = []


async def pack() -> None:
    await asyncio.sleep(3)
    packed.append(True)


async def pay(price: int) -> None:
    paid.append(price)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.ask("Pay it?", {"price": 100, "at": time.time()}, name="approval")
    await ctx.step("pack", pack)
    await ctx.once("pay", pay, 100)


def restart() -> None:
    machine.stop()
    world.run_until(lambda: not machine.alive)
    machine.restart()
    machine.node.add(agent)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(10)
    restart()
    world.run_for(10)
    world.run(machine.node.task(id).answer(True))
    world.run_until(lambda: packed)
    world.run_for(0.5)
    restart()
    world.run_for(60)
    state = world.run(machine.node.task(id).refresh()).state
assert (state, paid) == ("completed", [100]), (state, paid)
