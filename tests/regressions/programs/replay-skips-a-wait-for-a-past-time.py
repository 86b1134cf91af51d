"""A task waits for the opening time unless that has passed, and then for five more minutes. Its node is down at the
opening time, so the replay skips the first sleep.

Right: the second sleep is not taken for the first, and lasts its five minutes.
"""

import time

from gossamer import Agent, Node, TaskContext
from gossamer.sim import World

agent = Agent("bakery")


@agent.task("bake")
async def bake(ctx: TaskContext) -> float:
    opening = await ctx.step("opening time", lambda: time.time() + 200)
    if time.time() < opening:
        await ctx.sleep(opening - time.time())
    began = await ctx.now()
    await ctx.sleep(300)
    return (await ctx.now() - began).total_seconds()


def make(name, **options):
    node = Node(name, **options)
    node.add(agent)
    return node


with World(seed=1) as world:
    (worker,) = world.spawn(1, program=make)
    task = world.run(worker.node.submit("bake", {}))
    world.run_for(10)
    worker.crash()
    world.run_for(200)
    worker.restart()
    seconds = world.run(worker.node.task(task.id).result(), within=600)
assert seconds > 299, seconds
