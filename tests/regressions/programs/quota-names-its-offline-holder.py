"""Workers share a rate of 2 calls in 10 s. One loses power, and its tasks move to another. They
must continue, or a warning must name the quota and the absent member."""

import io
import logging
import sys

from gossamer import Agent, TaskContext
from gossamer.sim import World

log = io.StringIO()
logging.getLogger("gossamer").addHandler(logging.StreamHandler(log))
agent = Agent("worker")


async def ask_model() -> None:
    await agent.node.namespace("default").quota("model", per=10).take(wait=600)


@agent.task("ask")
async def ask(ctx: TaskContext) -> None:
    await ctx.step("ask", ask_model)


with World(seed=1) as world:
    a, b, c = world.spawn(names=["attic", "cellar", "desk"])
    world.run_for(2)
    a.node.add(agent)
    c.node.namespace("default").quota("model", per=10).grant(2)
    world.run_for(2)
    tasks = [world.run(c.node.submit("ask")) for _ in range(6)]
    world.run_for(5)
    b.node.add(agent)
    a.crash()
    world.run_for(200)
    reasons = [task.reason for task in tasks if world.run(task.refresh()).state != "completed"]
is_wrong = reasons and not any("quota" in line and "attic" in line for line in log.getvalue().splitlines())
verdict = f"{len(reasons)} of 6 tasks still wait, and {'no' if is_wrong else 'a'} warning says why"
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
