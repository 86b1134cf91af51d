"""A trip books a flight and a hotel in a `TaskGroup`, as the manual advises. The hotel fails while the airline replies.
The flight must be undone, or the task's error or a warning must say that this `once` may have had its effect."""

import asyncio
import logging
import sys

from gossamer import Agent, Fatal, MeshError, TaskContext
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


async def book_hotel() -> None:
    await asyncio.sleep(1)
    raise Fatal("sold out")


@agent.task("trip")
async def trip(ctx: TaskContext) -> None:
    booked = []

    async def fly() -> None:
        await ctx.once("flight", book, "flight")
        booked.append("flight")

    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(fly())
            group.create_task(ctx.once("hotel", book_hotel))
    except Exception:
        for item in booked:
            await ctx.once(f"undo-{item}", book, f"undo-{item}")
        raise Fatal("no trip") from None


with World(seed=1) as world:
    worker, spare, desk = world.spawn(3)
    worker.node.add(agent)
    world.run_for(2)
    task = world.run(desk.node.submit("trip"))
    world.run_for(90)
    state = world.run(task.refresh()).state
    try:
        text = str(world.run(asyncio.wait_for(task.result(), 5)))
    except (MeshError, TimeoutError) as error:
        text = str(error)
is_wrong = ledger == ["flight"] and "flight" not in " ".join([text, *warnings])
print("wrong:" if is_wrong else "right:", f"the task is {state}, and the ledger has {ledger}: {text}")
sys.exit(is_wrong)
