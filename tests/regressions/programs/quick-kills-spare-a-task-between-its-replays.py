"""An approval shows the time. Its worker is then killed four times, 1.5 s after each start. The order is paid once."""

import logging
import sys
import time

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent, paid = Agent("shop"), []


async def pay(price: int) -> None:
    paid.append(price)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.ask("Pay it?", {"price": 100, "at": time.time()}, name="approval")
    await ctx.sleep(20, "cooling off")
    await ctx.once("pay", pay, 100)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(5)
    world.run(machine.node.task(id).answer(True))
    world.run_for(15)
    for _ in range(4):
        machine.kill()
        world.run_for(6)
        machine.restart()
        machine.node.add(agent)
        world.run_for(1.5)
    world.run_for(200)
    status = world.run(machine.node.task(id).refresh())
if (status.state, paid) != ("completed", [100]):
    sys.exit(f"the approved task is {status.state}, and has paid {paid}: {str(status.error)[:200]}")
