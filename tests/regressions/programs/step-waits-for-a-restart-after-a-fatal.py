"""One hotel raises `Fatal`, and the other is restarting. A step with `retry_for` waits for it."""

import logging

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
office = Agent("office")
broken = Agent("hotel")
healthy = Agent("hotel")


@broken.capability("room")
async def refuse() -> None:
    raise Fatal("wrong API key")


@healthy.capability("room")
async def room() -> None:
    pass


@office.task("trip")
async def trip(ctx: TaskContext) -> None:
    await ctx.options(retry_for=600).step("room", office.node.call, "room")


with World(seed=1) as world:
    desk, first, second = world.spawn(3)
    desk.node.add(office)
    first.node.add(broken)
    second.node.add(healthy)
    world.run_for(5)
    second.stop()
    task = world.run(desk.node.submit("trip"))
    world.run_for(30)
    second.restart()
    second.node.add(healthy)
    world.run(task.result(), within=600)
