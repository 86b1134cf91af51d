"""Ten orders wait in a `once` for the only slot of a payment agent. All are canceled when just one has reached it. The
other nine must not be charged, or must be refunded."""

import asyncio
import logging
import sys

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
shop, bank = Agent("shop"), Agent("bank", max_concurrency=1)
charged, refunded = {}, set()


@bank.capability("charge")
async def charge(key: str) -> None:
    charged[key] = world.now
    await asyncio.sleep(2)


@shop.task("refund")
async def refund(ctx: TaskContext, key: str) -> None:
    refunded.add(key)


@shop.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.undo("payment", refund, {"key": ctx.id})
    await ctx.once("charge", shop.node.call, "charge", {"key": ctx.id})


with World(seed=1) as world:
    a, b, c = world.spawn(3)
    a.node.add(shop)
    b.node.add(bank)
    world.run_for(5)
    tasks = [world.run(c.node.submit("order")) for _ in range(10)]
    world.run_for(0.5)
    for task in tasks:
        world.run(task.cancel())
    canceled_at = world.now
    world.run_for(60)
late = [at - canceled_at for key, at in charged.items() if at > canceled_at + 0.5 and key not in refunded]
is_wrong = bool(late)
verdict = (
    f"{len(late)} of 10 charges began up to {max(late, default=0):.0f} s after their cancel, and were not refunded"
)
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
