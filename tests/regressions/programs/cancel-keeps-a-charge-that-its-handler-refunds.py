"""An order is canceled while the bank is busy. Its handler also catches the cancel and refunds, so it is charged."""

import asyncio

import gossamer
from gossamer.sim import World

bank, shop, ledger = gossamer.Agent("bank"), gossamer.Agent("shop"), []


@bank.capability("book", max_concurrency=1)
async def book(what: str) -> None:
    ledger.append(what)
    await asyncio.sleep(6 if what == "audit" else 0)


@shop.task("order")
async def order(ctx: gossamer.TaskContext) -> None:
    try:
        await ctx.once("charge", shop.node.call, "book", "charge")
        await ctx.sleep(100, "delivery")
    except gossamer.NoProvider, asyncio.CancelledError:
        await ctx.once("refund", shop.node.call, "book", "refund")
        raise


with World(seed=1) as world:
    first, second = world.spawn(2)
    first.node.add(shop)
    second.node.add(bank)
    world.run_for(2)
    world.start_in(second, second.node.call("book", "audit"))
    task = world.run(second.node.submit("order"))
    world.run_for(2)
    world.run(task.cancel())
    world.run_for(20)
    assert world.run(task.refresh()).state == "canceled"
assert ledger == ["audit", "charge", "refund"], ledger
