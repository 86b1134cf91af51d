"""How long a write on one of five nodes takes to reach all others, beside a put to Zenoh's subscribers.

All nodes run in one process, without disks, and are linked over loopback. Each write is a change of shared state, so it
is signed, sent over TLS, verified and applied.
"""

import asyncio
import contextlib
import statistics
import time
from functools import partial
from typing import Any

from bench.nodes import SECRET
from bench.rivals import Zenoh, free_zenoh_address, zenoh_session
from bench.table import Line, p99, show
from gossamer import Node

NODES = 5
ROUNDS = 200


async def ours() -> list[float]:
    """Milliseconds from each write to the last node that shows it."""
    async with contextlib.AsyncExitStack() as stack:
        first = await stack.enter_async_context(Node("n0", secret=SECRET, listen="127.0.0.1:0", discovery=False))
        nodes = [first]
        for number in range(1, NODES):
            node = Node(f"n{number}", secret=SECRET, listen="127.0.0.1:0", discovery=False, bootstrap=first.addresses)
            nodes.append(await stack.enter_async_context(node))
        for node in nodes:
            await node.wait_for_members(NODES, timeout=10)
        # Members are known before all are linked, and a write that shares its loop with TLS handshakes takes 30 ms.
        async with asyncio.timeout(30):
            while any(len(node._running("the bench").neighbours) < NODES - 1 for node in nodes):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        watches = [node.space("main").watch("x") for node in nodes[1:]]
        took = []
        for number in range(ROUNDS):
            began = time.perf_counter()
            first.register("x").set(number)
            for watch in watches:
                await anext(watch)
            took.append((time.perf_counter() - began) * 1000)
        await first.space("main").confirm("all")
        return took


async def zenoh_s() -> list[float]:
    """Milliseconds from each put to its last subscriber. The list is empty if Zenoh is not installed."""
    if Zenoh.missing():
        return []
    loop = asyncio.get_running_loop()
    arrived: asyncio.Queue[tuple[int, str, float]] = asyncio.Queue()  # reader, payload, time of arrival
    address = free_zenoh_address()
    sessions = [await asyncio.to_thread(zenoh_session, "listen", address)]
    sessions += [await asyncio.to_thread(zenoh_session, "connect", address) for _ in range(NODES - 1)]

    def on_sample(reader: int, sample: Any) -> None:
        loop.call_soon_threadsafe(arrived.put_nowait, (reader, sample.payload.to_string(), time.perf_counter()))

    subscribers = [
        session.declare_subscriber("bench/x", partial(on_sample, reader)) for reader, session in enumerate(sessions[1:])
    ]
    publisher = sessions[0].declare_publisher("bench/x")
    linked: set[int] = set()
    async with asyncio.timeout(10):  # Zenoh has no event for "all subscriptions are known", so probe for it
        while len(linked) < len(subscribers):
            publisher.put("who hears this?")
            await asyncio.sleep(0.01)
            while not arrived.empty():
                reader, _, _ = arrived.get_nowait()
                linked.add(reader)
    took = []
    for number in range(ROUNDS):
        began = time.perf_counter()
        last = 0.0
        missing = len(subscribers)
        publisher.put(str(number))
        async with asyncio.timeout(5):
            while missing:
                _, what, at = await arrived.get()
                if what == str(number):  # skip a probe that arrives late
                    missing -= 1
                    last = max(last, at)
        took.append((last - began) * 1000)
    for session in sessions:
        await asyncio.to_thread(session.close)
    return took


async def main() -> None:
    """Measure both sides three times, in turns."""
    mine: list[float] = []
    theirs: list[float] = []
    for _ in range(3):
        mine += await ours()
        theirs += await zenoh_s()
    beside = {"zenoh": statistics.median(theirs)} if theirs else {}
    lines = [
        Line("a write is read by all, p50", mine, "ms", beside=beside, times={"zenoh": 1 / 3}),
        Line("a write is read by all, p99", [p99(mine)], "ms", beside={"zenoh": p99(theirs)} if theirs else {}),
    ]
    show("broadcast", lines, ["gossamer signs, encrypts and applies a CRDT write; Zenoh sends a plain message"])


if __name__ == "__main__":
    asyncio.run(main())
