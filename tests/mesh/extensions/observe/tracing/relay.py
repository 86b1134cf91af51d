"""A program for real nodes: a task that visits three of them, and output of every kind. ``ROLE`` chooses the agent."""

from __future__ import annotations

import asyncio
import logging
import os
import warnings
from pathlib import Path

from gossamer import Agent, TaskContext

logging.basicConfig(level=logging.INFO)
log, agent = logging.getLogger("relay"), Agent(os.environ["ROLE"])
print("imported")

ODD = (1, 2**70, 1.5, float("nan"), "2026-01-31", "\ud800\0\x1b[31m\n", {"a": {(1,): 2}}, [1, "a"], None, "x" * 100_000)

if agent.name == "runner":

    async def wait_for(file: str) -> None:
        log.info("waiting")
        while not Path(file).exists():  # noqa: ASYNC110, ASYNC240
            await asyncio.sleep(0.02)

    @agent.task("relay")
    async def relay(ctx: TaskContext, file: str) -> None:
        await ctx.step("first", agent.node.call, "noise", {"count": 1})
        await ctx.step("wait", wait_for, file)
        await ctx.step("last", agent.node.call, "noise", {"count": 1})

else:

    @agent.capability("noise")
    def noise(count: int) -> None:
        for number in range(count):
            odd = ODD[number % len(ODD)]
            log.info("%s", odd, extra={"value": odd, f"field_{number}": number, "event": odd})
            print("printed", number)
        warnings.warn("deprecated", stacklevel=1)

    @agent.capability("fail")
    async def fail() -> None:
        raise ValueError("two\nlines")
