"""An order is canceled while the bank is down for 10 s, so the step that refunds it fails.
The refund must happen once the bank is back: by itself, after `retry`, or after a second `cancel`."""

import asyncio
import sys

from gossamer import Agent, MeshError, TaskContext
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
        await ctx.receive("packed")
    except asyncio.CancelledError:
        await ctx.step("refund", book, "refund")
        raise


with World(seed=1) as world:
    worker, spare, desk = world.spawn(3)
    worker.node.add(agent)
    world.run_for(2)
    task = world.run(desk.node.submit("order"))
    world.run_for(5)
    down.add("refund")
    world.run(task.cancel())
    world.run_for(10)
    down.clear()
    world.run_for(60)
    refusals = []
    for command in (task.retry, task.cancel):
        try:
            if "refund" not in ledger:
                world.run(command())
        except MeshError as error:
            refusals.append(str(error))
        world.run_for(30)
is_wrong = ledger != ["charge", "refund"]
print("wrong:" if is_wrong else "right:", f"the ledger has {ledger}; {refusals}")
sys.exit(is_wrong)
