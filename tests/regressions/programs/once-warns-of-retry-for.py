"""The payment agent is away for 2 s during a deploy. The `once` has `retry_for=300`, which has no effect.
A warning must say so."""

import asyncio
import io
import logging
import sys

from gossamer import Agent, TaskContext
from gossamer.sim import World

log = io.StringIO()
logging.getLogger("gossamer").addHandler(logging.StreamHandler(log))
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
    await ctx.options(retry_for=300).once("charge", shop.node.call, "charge", {"key": ctx.id})


with World(seed=1) as world:
    a, b, c = world.spawn(3)
    a.node.add(shop)
    b.node.add(bank)
    world.run_for(5)
    world.run(b.node.stop())
    task = world.run(c.node.submit("order"))
    world.run_for(2)
    c.node.add(bank)
    world.run_for(60)
    status = world.run(task.refresh())
is_wrong = not any("retry_for" in line and "ctx.options(" not in line for line in log.getvalue().splitlines())
verdict = f"the order is {status.state}, and {'no' if is_wrong else 'a'} warning names retry_for"
print("wrong:" if is_wrong else "right:", verdict)
sys.exit(bool(is_wrong))
