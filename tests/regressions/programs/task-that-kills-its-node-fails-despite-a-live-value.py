"""An approval shows the time. The task's own code then kills its node each time, so it fails after a few deaths."""

import asyncio
import logging
import sys
import time

from gossamer import Agent, TaskContext
from gossamer.sim import World

logging.disable(logging.CRITICAL)


def deaths(where: str) -> tuple[int, str]:
    agent, crashes = Agent("shop"), []

    async def render() -> None:
        crashes.append(1)
        await asyncio.sleep(30)

    async def nothing() -> None:
        pass

    @agent.task("order")
    async def order(ctx: TaskContext) -> None:
        await ctx.ask("Pay it?", {"price": 100, "at": time.time()}, name="approval")
        if where == "step":
            await ctx.step("render", render)
        elif where == "step after a once":
            await ctx.once("pay", nothing)
            await ctx.step("render", render)
        else:
            await render()
        await ctx.once("mail", nothing)

    with World(seed=1) as world:
        (machine,) = world.spawn(1)
        machine.node.add(agent)
        id = world.run(machine.node.submit("order")).id
        world.run_for(5)
        world.run(machine.node.task(id).answer(True))
        killed = 0
        for _ in range(1500):
            world.run_for(0.2)
            if len(crashes) > killed and killed < 12:
                killed += 1
                machine.kill()
                world.run_for(6)
                machine.restart()
                machine.node.add(agent)
        return killed, world.run(machine.node.task(id).refresh()).state


found = {where: deaths(where) for where in ("step", "step after a once", "body")}
if set(found.values()) != {(3, "failed")}:
    sys.exit(f"the deaths and states are {found}")
