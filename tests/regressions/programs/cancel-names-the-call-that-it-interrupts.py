"""A customer declines a trip, so `finally` undoes two bookings. A cancel arrives during the first of these calls.
Both must be undone, or the task's error or a warning must name the call that did not run."""

import asyncio
import logging
import sys
from contextlib import suppress

from gossamer import Agent, MeshError, TaskContext
from gossamer.sim import World

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)

agent = Agent("shop")
ledger = []


async def book(what: str) -> None:
    """An outside service. It acts at once, and its reply takes 2 s."""
    ledger.append(what)
    await asyncio.sleep(2)


@agent.task("trip")
async def trip(ctx: TaskContext) -> bool:
    booked = []
    is_accepted = False
    try:
        for item in ("flight", "hotel"):
            await ctx.once(item, book, item)
            booked.append(item)
        is_accepted = await ctx.ask("Take it?", returns=bool)
        return is_accepted
    finally:
        if not is_accepted:
            for item in reversed(booked):
                await ctx.once(f"undo-{item}", book, f"undo-{item}")


with World(seed=1) as world:
    worker, spare, desk = world.spawn(3)
    worker.node.add(agent)
    world.run_for(2)
    task = world.run(desk.node.submit("trip"))
    world.run_for(10)
    world.run(task.answer(False))
    world.run_until(lambda: "undo-hotel" in ledger, within=20)
    with suppress(MeshError):
        world.run(task.cancel())
    world.run_for(90)
    state = world.run(task.refresh()).state
    try:
        text = str(world.run(asyncio.wait_for(task.result(), 5)))
    except (MeshError, TimeoutError) as error:
        text = str(error)
is_wrong = "undo-flight" not in " ".join([*ledger, text, *warnings])
print("wrong:" if is_wrong else "right:", f"the task is {state}, and the ledger has {ledger}: {text}")
sys.exit(is_wrong)
