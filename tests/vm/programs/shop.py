"""The worker.py of the pods. It records its effects in the ledger, a folder of the machine that all pods mount."""

import asyncio
import os
from pathlib import Path

from gossamer import Agent, TaskContext

LEDGER = Path("/ledger")
RELEASE = os.environ["RELEASE"]
EFFECT_S = 4.0  # so that some are running whenever a pod stops

agent = Agent("shop")


def record(book: str, entry: object) -> None:
    with (LEDGER / book).open("a") as file:
        file.write(f"{entry}\n")


@agent.warmup
async def load_model() -> None:
    while not (LEDGER / f"model-{RELEASE}").exists():  # noqa: ASYNC110
        await asyncio.sleep(1)


@agent.capability("store")
async def store(number: int) -> None:
    agent.node.set("orders").add(number)
    await agent.node.space().confirm("quorum", timeout=60)


async def perform(book: str, number: int) -> None:
    record(book, number)
    await asyncio.sleep(EFFECT_S)


@agent.task("order")
async def order(ctx: TaskContext, number: int) -> int:
    await ctx.once("charge", perform, "charged", number)
    await ctx.receive("packed")
    await ctx.once("ship", perform, "shipped", number)
    return number
