"""An agent is busy for longer than the grace period of its caller's stop. On 0.6 the unmade call became uncertain."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
bank = Agent("bank")
shop = Agent("shop")
booked = []


@bank.capability("book", max_concurrency=1)
async def book(what: str) -> None:
    booked.append(what)
    await asyncio.sleep(17 if what == "audit" else 0)


@shop.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.once("charge", shop.node.call, "book", "charge")


with World(seed=1) as world:
    worker, provider = world.spawn(2)
    worker.node.add(shop)
    provider.node.add(bank)
    world.run_for(2)
    world.start_in(provider, provider.node.call("book", "audit"))
    task = world.run(provider.node.submit("order"))
    world.run_for(2)
    worker.stop()
    worker.restart()
    worker.node.add(shop)
    world.run_for(20)
    state = world.run(task.refresh()).state
assert (state, booked) == ("completed", ["audit", "charge"]), (state, booked)
