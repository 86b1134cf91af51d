"""A cancel arrives while a clean-up waits for a busy bank. Its call is made, with the right data."""

import asyncio
import logging
from contextlib import asynccontextmanager

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
shop = Agent("shop")
ledger = []


@shop.capability("book", max_concurrency=1)
async def book(what: str) -> None:
    ledger.append(what)
    await asyncio.sleep(6 if what == "audit" else 0)


@shop.task("meter")
async def meter(ctx: TaskContext) -> None:
    used = 0
    try:
        for number in range(3):
            await ctx.once(f"use {number}", asyncio.sleep, 0)
            used += 1
    finally:
        await ctx.once("bill", shop.node.call, "book", f"bill {used}")


@asynccontextmanager
async def transaction(ctx: TaskContext):
    try:
        yield
    except BaseException:
        await ctx.once("end", shop.node.call, "book", "rollback")
        raise
    await ctx.once("end", shop.node.call, "book", "commit")


@shop.task("save")
async def save(ctx: TaskContext) -> None:
    async with transaction(ctx):
        await ctx.step("write", asyncio.sleep, 0)


@shop.task("rent")
def rent(ctx: TaskContext) -> None:
    session = None
    try:
        session = ctx.step("open", asyncio.sleep, 0, "session")
    finally:
        if session:
            ctx.once("release", shop.node.call, "book", "release")


with World(seed=1) as world:
    (host,) = world.spawn(1)
    host.node.add(shop)
    for name, expected in [("meter", "bill 3"), ("save", "commit"), ("rent", "release")]:
        ledger.clear()
        world.start_in(host, host.node.call("book", "audit"))
        world.run_for(1)
        task = world.run(host.node.submit(name))
        world.run_for(2)
        world.run(task.cancel())
        world.run_for(15)
        assert ledger == ["audit", expected], (name, ledger)
