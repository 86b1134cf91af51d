"""A `once` with a timeout of 30 s calls a printer that is busy for 20 s. It must print."""

import asyncio

from gossamer import Agent, TaskContext
from gossamer.sim import World

printer, shop = Agent("printer", max_concurrency=1), Agent("shop")


@printer.capability("print")
async def print_pages(count: int) -> int:
    await asyncio.sleep(count)
    return count


@shop.task("ticket")
async def ticket(ctx: TaskContext) -> int:
    return await ctx.options(timeout=30).once("print", shop.node.call, "print", 1)


with World(seed=1) as world:
    a, b = world.spawn(2)
    a.node.add(printer)
    b.node.add(shop)
    world.run_for(5)
    world.start_in(a, a.node.call("print", 21))
    world.run_for(1)
    assert world.run(world.run(b.node.submit("ticket")).result(), within=300) == 1
