"""A trip fails while its child books a flight in its last `once`.
The child completes, and the trip's undo must release the flight after that."""

import asyncio
import logging

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("trips")
ledger = []


async def airline(what: str) -> None:
    await asyncio.sleep(3 if what == "book" else 0)
    ledger.append(what)


@agent.task("flight")
async def flight(ctx: TaskContext) -> None:
    await ctx.once("book", airline, "book")


@agent.task("release")
async def release(ctx: TaskContext) -> None:
    await ctx.step("release", airline, "release")


@agent.task("trip")
async def trip(ctx: TaskContext) -> None:
    await ctx.undo("flight", release)
    await ctx.submit(flight)
    await ctx.sleep(1)
    raise Fatal("no hotel")


with World(seed=1) as world:
    worker, spare, desk = world.spawn(3)
    worker.node.add(agent)
    world.run_for(2)
    world.run(desk.node.submit("trip"))
    world.run_for(60)
assert ledger == ["book", "release"], ledger
