"""A refund that the task has shielded is made, although the bank was busy when the cancel came."""

import asyncio

from gossamer import Agent, TaskContext
from gossamer.sim import World

shop = Agent("shop")
bank = Agent("bank", max_concurrency=1)
ledger = []


@bank.capability("book")
async def book(what: str) -> None:
    ledger.append(what)
    await asyncio.sleep(6 if what == "audit" else 0)


@shop.task("refund")
async def refund(ctx: TaskContext) -> None:
    await asyncio.shield(ctx.once("refund", shop.node.call, "book", "refund"))


with World(seed=1) as world:
    a, b, c = world.spawn(3)
    a.node.add(shop)
    b.node.add(bank)
    world.run_for(5)
    world.start_in(c, c.node.call("book", "audit"))
    world.run_for(0.5)
    task = world.run(c.node.submit("refund"))
    world.run_for(2)
    world.run(task.cancel())
    world.run_for(15)
assert ledger == ["audit", "refund"], ledger
