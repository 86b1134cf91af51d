"""Six retries outlast an outage of a minute, also beside `retry_for`.

They run on the machine to which an earlier step has written its file.
"""

import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)


def make() -> Agent:
    agent, disk = Agent("worker"), set()

    async def render(name: str) -> None:
        disk.add(name)

    async def upload(name: str) -> None:
        if world.now < outage_ends:
            raise OSError("503")
        disk.remove(name)

    @agent.task("film")
    async def film(ctx: TaskContext) -> None:
        await ctx.step("render", render, ctx.id)
        await ctx.options(retries=6, retry_for=600).step("upload", upload, ctx.id)

    return agent


with World(seed=1) as world:
    a, b = world.spawn(2)
    a.node.add(make())
    b.node.add(make())
    world.run_for(5)
    outage_ends = world.now + 60
    for task in [world.run(a.node.submit("film")) for _ in range(4)]:
        world.run(task.result(), within=100)
