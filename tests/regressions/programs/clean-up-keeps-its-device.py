"""`max_concurrency=1` guards one robot arm, and parking it takes 15 s.
After a cancel or a timeout, the next task must not move the arm before it is parked."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("arm")
ledger = []


async def drive(what: str, seconds: float) -> None:
    ledger.append(what)
    await asyncio.sleep(seconds)
    ledger.append(f"end of {what}")


@agent.task("move", max_concurrency=1, timeout=30, retries=0)
async def move(ctx: TaskContext, seconds: float) -> None:
    try:
        await ctx.step("move", drive, "move", seconds)
    finally:
        await ctx.step("park", drive, "park", 15)


for is_canceled in (True, False):
    ledger.clear()
    with World(seed=1) as world:
        node = world.spawn(1)[0].node
        node.add(agent)
        first = world.run(node.submit("move", 999))
        world.run_for(5)
        world.run(node.submit("move", 1))
        if is_canceled:
            world.run(first.cancel())
        world.run_for(90)
    assert ledger[:4] == ["move", "park", "end of park", "move"], ledger
