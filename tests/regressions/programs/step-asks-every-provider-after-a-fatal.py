"""Five of six hotels are full, and raise `Fatal`. A step with `retry_for` finds the sixth."""

import logging

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
office = Agent("office")


def hotel(is_full: bool) -> Agent:
    agent = Agent("hotel")

    @agent.capability("room")
    async def room() -> None:
        if is_full:
            raise Fatal("no room is free")

    return agent


@office.task("trip")
async def trip(ctx: TaskContext) -> None:
    await ctx.options(retry_for=3600).step("room", office.node.call, "room")


for seed in range(6):
    with World(seed=seed) as world:
        desk, *hosts = world.spawn(7)
        desk.node.add(office)
        for host in hosts:
            host.node.add(hotel(is_full=host is not hosts[-1]))
        world.run_for(5)
        task = world.run(desk.node.submit("trip"))
        world.run(task.result(), within=3600)
