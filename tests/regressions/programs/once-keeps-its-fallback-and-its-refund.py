"""One set of options serves steps and a `once`, which falls back at once if no agent exists.
A refund that waits for a busy bank is made, whether the cancel comes before it or during that wait."""

import asyncio
import logging

from gossamer import Agent, Fatal, NoProvider, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
shop, bank = Agent("shop"), Agent("bank", max_concurrency=1)
ledger = []


@bank.capability("book")
async def book(what: str) -> None:
    ledger.append(what)
    await asyncio.sleep(6 if what == "audit" else 0)


async def letter() -> str:
    return "by letter"


@shop.task("notify")
async def notify(ctx: TaskContext) -> str:
    patient = ctx.options(retry_for=86_400)
    try:
        return await patient.once("text", shop.node.call, "text")
    except NoProvider:
        return await patient.step("letter", letter)


@shop.task("rent")
async def rent(ctx: TaskContext, ending: str) -> None:
    await ctx.once("deposit", shop.node.call, "book", "deposit")
    try:
        await ctx.sleep(60 if ending == "canceled" else 2, name="ride")
        if ending == "failed":
            raise Fatal("a flat tyre")
    finally:
        await ctx.once("refund", shop.node.call, "book", "refund")


with World(seed=1) as world:
    a, b, c = world.spawn(3)
    a.node.add(shop)
    b.node.add(bank)
    world.run_for(5)
    for ending in ("canceled", "failed", "returned"):
        ledger.clear()
        task = world.run(c.node.submit("rent", ending))
        world.run_for(1)
        world.start_in(c, c.node.call("book", "audit"))
        world.run_for(2)
        world.run(task.cancel())
        world.run_for(15)
        assert ledger == ["deposit", "audit", "refund"], (ending, ledger)

    task = world.run(c.node.submit("notify"))
    world.run_for(2)
    assert world.run(task.refresh()).state == "completed", "the fallback has not run"
