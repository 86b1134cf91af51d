"""A node that runs tasks, as a process that may be killed: ``killed_worker NAME DATA LISTEN BOOTSTRAP LOG``.

Each step of a task is a line in LOG, written when it has ended.
"""

from __future__ import annotations

import asyncio
import os
import sys

from gossamer import Agent, Node, TaskContext

SECRET = "workers-" + "0" * 24
STEPS, STEP_S = 8, 0.05


async def main(name: str, data: str, listen: str, bootstrap: str, log: str) -> None:
    agent = Agent("worker")
    lines = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    async def work(id: str, total: int, at: int) -> int:
        await asyncio.sleep(STEP_S)
        os.write(lines, f"{id} {at}\n".encode())
        return total + at

    @agent.task("sum")
    async def total_of(ctx: TaskContext, first: int) -> int:
        total = first
        for at in range(STEPS):
            total = await ctx.step(f"{at}", work, ctx.id, total, at)
        return total

    async with Node(name, secret=SECRET, listen=listen, bootstrap=[bootstrap], discovery=False, data=data) as node:
        node.add(agent)
        print(node.id, flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
