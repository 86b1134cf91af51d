"""A task waits behind a rate limit, while its agent is idle. Its reason names the limit."""

import asyncio

from gossamer import Agent, RetryAfter, TaskContext
from gossamer.sim import World

agent = Agent("model")


async def ask() -> None:
    if world.now < 30:
        raise RetryAfter(60, shared=True)
    await asyncio.sleep(1)


@agent.task("work", max_concurrency=1)
async def work(ctx: TaskContext) -> None:
    await ctx.step("ask", ask)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    world.run(machine.node.submit("work"))
    world.run_for(2)
    task = world.run(machine.node.submit("work"))
    world.run_for(5)
    world.run(task.refresh())
    assert "rate limit" in task.reason, task.reason
    world.run_for(120)
    assert world.run(task.refresh()).state == "completed"
