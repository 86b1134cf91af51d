"""A price from another module is approved. Two quick deploys change it twice. 0.6 paid the third price."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
packed = []
paid = []


class pricing:  # stands for another module, which is no part of the task's code
    price = 100


async def pack() -> None:
    await asyncio.sleep(3)
    packed.append(True)


async def pay(price: int) -> None:
    paid.append(price)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.ask("Pay it?", {"price": pricing.price}, name="approval")
    await ctx.step("pack", pack)
    await ctx.once("pay", pay, pricing.price)


def deploy(price: int) -> None:
    machine.stop()
    world.run_until(lambda: not machine.alive)
    pricing.price = price
    machine.restart()
    machine.node.add(agent)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(10)
    deploy(120)
    world.run_for(10)
    world.run(machine.node.task(id).answer(True))
    world.run_until(lambda: packed)
    world.run_for(0.5)
    deploy(140)
    world.run_for(60)
    task = machine.node.task(id)
    world.run(task.refresh())
    reason = task.reason
assert not paid, f"100 was approved, and {paid} was paid"
assert "held" in reason, reason
