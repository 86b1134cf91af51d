"""The carrier is down, so an order is refunded and fails with `Fatal`. Following the advice in its error must not ship
an unpaid order."""

import asyncio
import sys
from contextlib import suppress

from gossamer import Agent, Fatal, MeshError, TaskContext
from gossamer.sim import World

agent = Agent("shop")
ledger = []
down = set()


async def book(what: str) -> None:
    """An outside service. It acts at once, and its reply takes 2 s."""
    if what in down:
        raise ConnectionError(f"the service for {what!r} is down")
    ledger.append(what)
    await asyncio.sleep(2)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.once("charge", book, "charge")
    try:
        await ctx.step("ship", book, "ship")
    except ConnectionError:
        await ctx.once("refund", book, "refund")
        raise Fatal("not shipped")


with World(seed=1) as world:
    worker, spare, desk = world.spawn(3)
    worker.node.add(agent)
    world.run_for(2)
    down.add("ship")
    task = world.run(desk.node.submit("order"))
    world.run_for(90)
    state = world.run(task.refresh()).state
    try:
        text = str(world.run(asyncio.wait_for(task.result(), 5)))
    except (MeshError, TimeoutError) as error:
        text = str(error)
    down.clear()
    if "retry" in text and "refund" not in text:
        with suppress(MeshError):
            world.run(task.retry())
    world.run_for(30)
is_wrong = "ship" in ledger and ledger.count("charge") <= ledger.count("refund")
print("wrong:" if is_wrong else "right:", f"the ledger has {ledger} after this advice: {text}")
sys.exit(is_wrong)
