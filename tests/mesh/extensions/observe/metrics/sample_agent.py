"""An agent with calls and tasks that succeed, fail and take time. ``gossamer run`` can start it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from gossamer import Agent


def kitchen() -> Agent:
    agent = Agent("kitchen")

    @agent.capability("boil", max_concurrency=1)
    async def boil(seconds: float) -> str:
        if seconds < 0:
            raise ValueError("no such time")
        await asyncio.sleep(seconds)
        return "boiled"

    @agent.capability("pour")
    async def pour(cups: int, spills: bool = False) -> AsyncIterator[int]:
        for cup in range(cups):
            yield cup
            await asyncio.sleep(1)
        if spills:
            raise ValueError("spilled")

    @agent.task("bake", retries=2, max_concurrency=2)
    async def bake(seconds: float) -> str:
        if seconds < 0:
            raise ValueError("no such time")
        await asyncio.sleep(seconds)
        return "baked"

    return agent


agent = kitchen()
