"""A payment is interrupted, and is run again. A deploy then renames it. It must not be paid twice."""

import asyncio
import logging

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)
agent = Agent("shop")
paid = []


class names:  # stands for another module, which is no part of the task's code
    payment = "pay"


async def pay(amount: int) -> None:
    await asyncio.sleep(2)
    paid.append(amount)


@agent.task("order")
async def order(ctx: TaskContext) -> None:
    await ctx.once(names.payment, pay, 50)
    await ctx.ask("Has it arrived?")


def crash() -> None:
    machine.kill()
    machine.restart()
    machine.node.add(agent)
    world.run_for(10)


with World(seed=1) as world:
    (machine,) = world.spawn(1)
    machine.node.add(agent)
    id = world.run(machine.node.submit("order")).id
    world.run_for(1)
    crash()
    world.run(machine.node.task(id).resolve("pay", run_again=True))
    world.run_for(10)
    names.payment = "charge"
    crash()
    task = machine.node.task(id)
    world.run(task.answer(True))
    world.run_for(60)
    world.run(task.refresh())
    reason = task.reason
assert paid == [50], paid
assert "held" in reason, reason
