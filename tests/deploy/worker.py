"""The program of the pods in ``test_scaling.py``."""

import asyncio
import os
from pathlib import Path

from gossamer import Agent, TaskContext

WORK_S = 0.2  # so that calls and steps are running whenever a pod stops

agent = Agent("worker")


@agent.capability("echo")  # not idempotent, so a call whose answer is lost is not repeated
async def echo(number: int) -> int:
    return await asyncio.sleep(WORK_S, number)


async def book(number: int) -> None:
    with Path(os.environ["LEDGER"]).open("a") as ledger:  # noqa: ASYNC230
        ledger.write(f"{number}\n")
    await asyncio.sleep(WORK_S)


@agent.task("pay")
async def pay(ctx: TaskContext, number: int, is_held: bool) -> int:
    if is_held:
        await ctx.ask("Continue?")
    await ctx.once("book", book, number)
    return number
