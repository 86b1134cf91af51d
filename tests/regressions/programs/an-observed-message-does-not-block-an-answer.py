"""A conversation observes a message while its agent waits for an approval. The user must still be able to approve."""

import logging
import sys

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("editor")


@agent.task("article")
async def article(ctx: TaskContext, text: str) -> str:
    return f"got {await ctx.ask('Publish?', returns=bool)} for {text!r}"


async def talk(node):
    remote = node.remote("editor")
    assert (await remote.reply("tea")).asks
    await remote.observe("Bob has joined.")
    if (reply := await remote.reply("yes")).error:
        return reply
    await remote.reply("jam")  # the observed message comes with this turn
    return await remote.reply("yes")


with World(seed=1) as world:
    a, b = world.spawn(2)
    a.node.add(agent)
    world.run_for(5)
    reply = world.run(talk(b.node))
is_wrong = not reply.text.startswith("got True") or reply.text.count("Bob") != 1
verdict = f"after a valid answer: {reply.error or reply.text!r:.220}"
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
