"""Observed messages go with the answer to a typed question, if the whole fits its type."""

from gossamer import Agent, Part, TaskContext
from gossamer.sim import World

agent = Agent("editor")


@agent.task("article")
async def article(ctx: TaskContext, text: str) -> str:
    notes = await ctx.ask("Any notes?", returns=str)
    sources = await ctx.ask("Which sources?", returns=list[Part])
    return f"{notes.split()} {len(sources)} {await ctx.ask('Publish?', returns=bool)}"


async def talk(node):
    remote = node.remote("editor")
    await remote.reply("tea")
    await remote.observe("shorter")
    await remote.reply("friendlier")
    await remote.observe("a book")
    await remote.reply("a letter")
    await remote.observe("yes")
    return await remote.reply()


with World(seed=1) as world:
    a, b = world.spawn(2)
    a.node.add(agent)
    world.run_for(5)
    reply = world.run(talk(b.node))
assert reply.text == "['shorter', 'friendlier'] 2 True", reply
