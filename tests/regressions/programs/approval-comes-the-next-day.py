"""A letter bears today's date, and is approved a day later, after a restart. It must be sent."""

import logging
from datetime import date

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("office")
today = date(2030, 3, 1)


async def post(letter: dict) -> str:
    return "sent"


@agent.task("remind")
async def remind(ctx: TaskContext) -> str:
    letter = {"amount": 5, "dated": today}
    await ctx.ask("Send it?", letter)
    return await ctx.once("post", post, letter)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("remind")).id
    world.run_for(10)
    machine.stop()
    today = date(2030, 3, 2)
    machine.restart()
    machine.node.add(agent)
    world.run_for(10)
    task = machine.node.task(id)
    world.run(task.answer(True))
    world.run_for(60)
    state, reason = world.run(task.refresh()).state, task.reason
assert state == "completed", reason
