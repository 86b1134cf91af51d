"""What the checks of a mesh by invitation add to processor time: ``python -m gossamer.bench.rights [TURNS]``.

Two nodes with a secret and two with invitations take short turns in this process. Each figure is the median of the
ratios of neighbouring turns, and counts the sender and the receiver.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from statistics import median
from typing import Any

from gossamer import Agent, Message, Node
from gossamer.bench.table import Line, show
from mesh.trust.admin_key import AdminKey

TURNS = 200
COUNT = 20  # operations in a turn, or bursts
BODY = "x" * 100

Work = Callable[[], Awaitable[object]]


@asynccontextmanager
async def pair(admission: Callable[[str], dict[str, Any]]) -> AsyncIterator[dict[str, Work]]:
    """Two nodes, and what can be measured between them."""
    agent, arrived = Agent("echo"), asyncio.Semaphore(0)

    @agent.capability("echo")
    async def echo(text: str) -> str:
        return text

    async def on_message(_: Message[str]) -> None:
        arrived.release()

    async def write(count: int) -> None:
        for _ in range(count):
            here.counter("n").increment()
        await here.space().flush()
        while there.counter("n").value < here.counter("n").value:
            await anext(changes)

    async def send(count: int) -> None:
        for _ in range(count):
            await here.send(there.id, BODY)
        for _ in range(count):
            await arrived.acquire()

    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with (
        Node("here", **local, **admission("here")) as here,
        Node("there", bootstrap=here.addresses, **local, **admission("there")) as there,
    ):
        there.add(agent)
        there.on_message(on_message)
        changes = aiter(there.space().watch())
        await here.wait_for_members(2, timeout=30)
        yield {
            "a single write": partial(write, 1),
            "a burst of 50 writes": partial(write, 50),
            "a single message": partial(send, 1),
            "a burst of 50 messages": partial(send, 50),
            "a call": partial(here.call, "echo", {"text": BODY}),
        }


async def compare(what: str, secret: Work, invited: Work, turns: int) -> Line:
    """The order within a pair of turns alternates."""
    took: dict[Work, list[float]] = {secret: [], invited: []}
    for turn in range(turns):
        for work in (secret, invited) if turn % 2 else (invited, secret):
            began = time.process_time()
            for _ in range(COUNT):
                await work()
            took[work].append((time.process_time() - began) / COUNT)
    added = [100 * (ours / bare - 1) for ours, bare in zip(took[invited], took[secret], strict=True)]
    return Line(f"added to {what}", added, "%", at_most=10, note=f"{median(took[secret]) * 1e6:.0f} µs with a secret")


async def measure(turns: int) -> list[Line]:
    admin, _ = AdminKey.create("default", os.urandom)
    phrase, now_ms = os.urandom(16).hex(), time.time_ns() // 1_000_000
    async with (
        pair(lambda name: {"secret": phrase}) as secret,
        pair(lambda name: {"invite": admin.invite(name, "writer", now_ms, os.urandom).text}) as invited,
    ):
        return [await compare(what, secret[what], invited[what], turns) for what in secret]


if __name__ == "__main__":
    given = [each for each in sys.argv[1:] if each != "--json"]
    show("rights", asyncio.run(measure(int(given[0]) if given else TURNS)))
