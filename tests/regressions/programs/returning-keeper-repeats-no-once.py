"""One of three machines loses power during a burst of submits. It is back after the tasks' `keep` (here a minute;
the default of 7 days gives the same after 8). Nobody submits anything again, so no payment may run twice."""

import asyncio
import sys
from contextlib import suppress

from gossamer import Agent, MeshError, Node, TaskContext
from gossamer.sim import World

agent = Agent("payroll")
paid = []


async def pay(number: int) -> None:
    paid.append(number)


@agent.task("t", keep=60)
async def salary(ctx: TaskContext, n: int) -> None:
    await ctx.once("pay", pay, n)


def make(name: str, **options) -> Node:
    node = Node(name, **options)
    node.add(agent)
    return node


async def submit(machines, number: int) -> None:
    await asyncio.sleep(number * 0.002)
    with suppress(MeshError):
        await machines[number % 3].node.submit("t", number, key=str(number))


for seed in (2, 5, 6):
    paid.clear()
    with World(seed=seed, skip_idle=True) as world:
        machines = world.spawn(3, program=make)
        world.run_for(3)
        world.run(submit(machines, 99))
        world.run_for(1)
        submits = [world.start(submit(machines, number)) for number in range(24)]
        world.run_for(0.047)
        machines[0].crash()
        for own in submits[::3]:
            own.cancel()
        world.run_for(150)
        machines[0].restart()
        world.run_for(40)
    twice = sorted({number for number in paid if paid.count(number) > 1})
    if is_wrong := bool(twice):
        break
print("wrong:" if is_wrong else "right:", f"with seed {seed}, these were paid twice: {twice}")
sys.exit(is_wrong)
