"""A step's next try finds another hotel after a `Fatal`. Six retries outlast an outage of a minute,
also beside `retry_for`, and on the machine to which an earlier step has written its file."""

import logging

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)


def make(is_full: bool) -> Agent:
    agent, disk = Agent("worker"), set()

    @agent.capability("room")
    async def room() -> None:
        if is_full:
            raise Fatal("no room is free")

    @agent.task("trip")
    async def trip(ctx: TaskContext) -> None:
        await ctx.step("room", agent.node.call, "room")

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
    a.node.add(make(True))
    b.node.add(make(False))
    world.run_for(5)
    for _ in range(6):
        world.run(world.run(a.node.submit("trip")).result())

    outage_ends = world.now + 60
    for task in [world.run(a.node.submit("film")) for _ in range(4)]:
        world.run(task.result(), within=100)
