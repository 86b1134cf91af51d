"""The agent of the demo's chapter ``failover``: a long sum, in steps that are recorded."""

import asyncio

from gossamer.mesh.extensions.agents.agent import Agent
from gossamer.mesh.extensions.tasks.execution.context import TaskContext

agent = Agent("counter")


async def square(number: int) -> int:
    """One step, which takes a moment."""
    await asyncio.sleep(0.1)
    return number * number


@agent.task("squares")
async def squares(ctx: TaskContext, to: int) -> int:
    """The sum of all squares below ``to``."""
    total = 0
    for number in range(to):
        total += await ctx.step(f"square of {number}", square, number)
        ctx.progress((number + 1) / to)
    return total
