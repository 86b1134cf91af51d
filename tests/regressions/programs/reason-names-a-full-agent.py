"""A task waits for the only slot of its agent. Its reason still says so."""

import asyncio

from gossamer import Agent, TaskContext
from gossamer.sim import World

agent = Agent("model")


async def ask() -> None:
    await asyncio.sleep(30)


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
    assert task.reason.startswith("the agents that offer it are full, or about to begin it"), task.reason
    world.run_for(120)
    assert world.run(task.refresh()).state == "completed"
