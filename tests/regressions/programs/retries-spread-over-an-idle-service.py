"""A service takes 2 requests a second, and sends no Retry-After. 60 tasks need 30 s of it, and may retry for 300 s."""

import asyncio
import collections
import logging
import sys

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("batch")
requests = collections.Counter()


async def ask_model() -> None:
    requests[int(world.now)] += 1
    if requests[int(world.now)] > 2:
        raise OSError("429 Too Many Requests")


@agent.task("ask")
async def ask(ctx: TaskContext) -> None:
    await ctx.options(retry_for=300).step("ask", ask_model)


async def job(node):
    tasks = await asyncio.gather(*(node.submit("ask") for _ in range(60)))
    return await asyncio.gather(*(task.result() for task in tasks), return_exceptions=True)


with World(seed=1) as world:
    (worker,) = world.spawn(1)
    worker.node.add(agent)
    world.run_for(5)
    failed = sum(isinstance(each, Exception) for each in world.run(job(worker.node)))
is_wrong = failed > 3
verdict = f"{failed} of 60 tasks failed; all {requests.total()} requests came in {len(requests)} distinct seconds"
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
