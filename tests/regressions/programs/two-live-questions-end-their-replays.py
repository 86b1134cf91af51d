"""Two questions show the time. After a restart they are answered half a second apart. 0.6 replayed without end."""

import asyncio
import logging
import time

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
shipped = []


async def ship(item: str) -> None:
    shipped.append(item)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    async def approve_and_ship(item: str) -> None:
        await ctx.ask("Ship it?", {"item": item, "at": time.time()}, name=item)
        await ctx.once(f"ship {item}", ship, item)

    await asyncio.gather(approve_and_ship("desk"), approve_and_ship("lamp"))


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(10)
    machine.stop()
    world.run_for(10)
    machine.restart()
    machine.node.add(agent)
    world.run_for(10)
    task = machine.node.task(id)
    for item in ("desk", "lamp"):
        world.run(task.answer(True, question=item))
        world.run_for(0.5)
    world.run_for(60)
    state = world.run(task.refresh()).state
assert (state, sorted(shipped)) == ("completed", ["desk", "lamp"]), (state, shipped)
