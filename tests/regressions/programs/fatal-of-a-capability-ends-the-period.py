"""A capability declines a card with `Fatal`. The step must not try it for the whole `retry_for`."""

import logging
import sys

from gossamer import Agent, Fatal, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
shop, bank = Agent("shop"), Agent("bank")
calls = []


@bank.capability("work")
async def work():
    calls.append(world.now)
    raise Fatal("the card was declined")


async def use() -> None:
    await shop.node.call("work")


@shop.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.options(retry_for=86_400).step("work", use)


with World(seed=1) as world:
    a, b = world.spawn(2)
    a.node.add(shop)
    b.node.add(bank)
    world.run_for(5)
    task = world.run(a.node.submit("order"))
    world.run_for(150)
    state = world.run(task.refresh()).state
is_wrong = state != "failed"
verdict = f"150 s after `Fatal`, the task is {state}, and the function ran {len(calls)} times"
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
