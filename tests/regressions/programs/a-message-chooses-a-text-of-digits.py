"""A choice that only looks like a number stays a text."""

from typing import Literal

from gossamer import Agent, TaskContext
from gossamer.sim import World

agent = Agent("desk")


@agent.task("pick")
async def pick(ctx: TaskContext, text: str) -> str:
    return type(await ctx.ask("Which?", returns=Literal["1", "2"])).__name__


with World(seed=1) as world:
    (host,) = world.spawn(1)
    host.node.add(agent)
    world.run_for(5)
    remote = host.node.remote("desk")
    world.run(remote.reply("begin"))
    reply = world.run(remote.reply("2"))
assert reply.text == "str", reply
