"""An agent for ``gossamer run``. Its steps wait for files, so that a test decides when they end."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from pathlib import Path
from typing import Any

from gossamer import Agent, TaskContext

agent = Agent("shop")


async def effect(folder: str) -> Any:
    """Add a line to ``began``, and return when the file ``end`` exists."""
    with Path(folder, "began").open("a") as file:  # noqa: ASYNC230
        file.write(f"{os.getpid()}\n")
    while not Path(folder, "end").exists():  # noqa: ASYNC110, ASYNC240
        await asyncio.sleep(0.01)
    return "charged"


@agent.task("pay")
async def pay(folder: str, ctx: TaskContext) -> Any:
    return [await ctx.once("charge card", effect, folder)]


@agent.task("work")
async def work(folder: str, ctx: TaskContext) -> Any:
    return [await ctx.step("first", effect, folder), await ctx.step("second", lambda: "done")]


@agent.task("block")
async def block(folder: str) -> None:
    """Block the loop for good, with a request to stop on its way."""
    os.kill(os.getpid(), signal.SIGTERM)
    Path(folder, "began").touch()  # noqa: ASYNC240
    time.sleep(3600)  # noqa: ASYNC251


@agent.task("order")
async def order(ctx: TaskContext) -> Any:
    return await asyncio.gather(ctx.ask("Which size?", ["S", "M"], returns=str), ctx.ask("How many?", returns=int))


@agent.task("repeat")
async def repeat(size: int) -> str:
    return "x" * size


@agent.task("grid")
async def grid() -> Any:
    return {"cells": {(1, 2): "x", None: "y"}}


@agent.task("linger")
async def linger(folder: str) -> None:
    """Wait in a thread of the loop's default pool, which no cancel ends."""
    await asyncio.to_thread(asyncio.run, effect(folder))


@agent.task("confirm")
async def confirm(ctx: TaskContext) -> Any:
    return [await ctx.ask("Sure?", returns=bool, name=f"Sure? ({number})") for number in (1, 2)]
