"""Two nodes in this process, and what a feature adds to the CPU time of their work."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from statistics import median
from typing import Any

from bench.table import Line
from gossamer import Agent, Message, Node

BODY = "x" * 100

Work = Callable[[], Awaitable[object]]
Turn = Callable[[], Awaitable[float]]  # returns the processor seconds of one operation


class Pair:
    """``here`` sends and calls; ``there`` receives and answers."""

    def __init__(self, here: Node, there: Node) -> None:
        self.here = here
        self.there = there
        self._arrived = asyncio.Semaphore(0)
        agent = Agent("echo")

        @agent.capability("echo")
        async def echo(text: str) -> str:
            return text

        there.add(agent)
        there.on_message(self._on_message)

    async def _on_message(self, _: Message[str]) -> None:
        self._arrived.release()

    async def send(self, count: int) -> None:
        """Send a burst of messages, and wait until all have arrived."""
        for _ in range(count):
            await self.here.send(self.there.id, BODY)
        for _ in range(count):
            await self._arrived.acquire()

    async def call(self) -> None:
        await self.here.call("echo", {"text": BODY})


@asynccontextmanager
async def running_pair(options: Callable[[str], dict[str, Any]] = lambda name: {}) -> AsyncIterator[Pair]:
    """``options`` returns further arguments for the node of that name."""
    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with (
        Node("here", **local, **options("here")) as here,
        Node("there", bootstrap=here.addresses, **local, **options("there")) as there,
    ):
        pair = Pair(here, there)
        await here.wait_for_members(2, timeout=30)
        yield pair


async def processor_time(work: Work, times: int) -> float:
    """The mean seconds of ``times`` runs, on both nodes together."""
    began = time.process_time()
    for _ in range(times):
        await work()
    return (time.process_time() - began) / times


async def added(what: str, bare: Turn, ours: Turn, turns: int, *, at_most: float, baseline: str) -> Line:
    """By how many percent ``ours`` exceeds ``bare`` in neighbouring turns. The order within a pair alternates."""
    took: dict[Turn, list[float]] = {bare: [], ours: []}
    for number in range(turns):
        for turn in (bare, ours) if number % 2 else (ours, bare):
            took[turn].append(await turn())
    percent = [100 * (more / less - 1) for more, less in zip(took[ours], took[bare], strict=True)]
    return Line(f"added to {what}", percent, "%", at_most=at_most, note=f"{median(took[bare]) * 1e6:.0f} µs {baseline}")
