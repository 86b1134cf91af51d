"""100,000 records of a broker into batched calls, in turns with a program that uses the broker's client alone.

Both acknowledge each batch after their function has got it. The function takes the bytes of the bodies, or the values
in their JSON. The route's agent is in another process, as it is with ``gossamer bridge``. A turn lasts from its first
batch to its last one.

``python -m bench.bridges [redis] [kafka] [rabbitmq] [--json]``. It starts the servers as the tests do, so it
needs a checkout and ``.ci/install-services``. Kafka is the mock cluster of its client, or ``GOSSAMER_TEST_KAFKA``.
"""

import asyncio
import json
import secrets
import sys
import time
from collections.abc import Sized
from contextlib import ExitStack
from importlib import import_module
from math import ceil
from statistics import median
from typing import Any

from bench.plain_clients import BATCH, GROUP, PlainClient, PlainKafka, PlainRabbit, PlainRedis
from bench.table import Line, show
from gossamer import Agent, Node

RECORDS, TURNS = 100_000, 3
TIMES = 0.5  # of the plain client's rate, at least
TURN_S = 120.0  # then something hangs
PLAIN, DECODING, BYTES, VALUES = "plain client", "with json.loads", "bytes", "values"
REFERENCE = {BYTES: PLAIN, VALUES: DECODING}  # what does the same work
BROKERS: dict[str, tuple[str, type[PlainClient]]] = {
    "redis": ("Redis", PlainRedis),
    "kafka": ("Kafka", PlainKafka),
    "rabbitmq": ("RabbitMQ", PlainRabbit),
}


class Tally:
    """Counts the records of one turn."""

    def __init__(self, count: int) -> None:
        self.missing, self.rate, self.ended = count, 0.0, asyncio.Event()
        self._loop, self._began, self._timed = asyncio.get_running_loop(), 0.0, 0

    def add(self, batch: Sized) -> None:
        """It may be called on a thread."""
        self.missing -= len(batch)
        if not self._began:
            self._began, self._timed = time.perf_counter(), self.missing
        if self.missing <= 0:
            self.rate = self._timed / (time.perf_counter() - self._began)
            self._loop.call_soon_threadsafe(self.ended.set)


def counter() -> Agent:
    """``begin`` and ``end`` of a turn return the processor time of its process."""
    agent, tally = Agent("counter"), Tally(0)

    @agent.capability("begin")
    async def begin(count: int) -> float:
        nonlocal tally
        tally = Tally(count)
        return time.process_time()

    @agent.capability(BYTES)
    async def count_bytes(orders: list[bytes]) -> None:
        tally.add(orders)

    @agent.capability(VALUES)
    async def count_values(orders: list[Any]) -> None:
        tally.add(orders)

    @agent.capability("end")
    async def end() -> tuple[float, float]:
        await tally.ended.wait()
        if tally.missing:
            raise AssertionError(f"{-tally.missing} records came twice")
        return tally.rate, time.process_time()

    return agent


def new_node(name: str, *bootstrap: str) -> Node:
    return Node(name, mesh="bench", listen="127.0.0.1:0", bootstrap=bootstrap, discovery=False)


async def serve(address: str) -> None:
    """The other process, until its input ends."""
    async with new_node("agent", address) as node:
        node.add(counter())
        await asyncio.to_thread(sys.stdin.read)


async def turn(node: Node, plain: PlainClient, side: str, count: int) -> tuple[float, float]:
    """Records a second, and microseconds of processor time for each, in both processes."""
    began_s, there_s = time.process_time(), 0.0
    if side in (PLAIN, DECODING):
        tally = Tally(count)
        await plain.read(count, tally.add if side == PLAIN else lambda some: tally.add([*map(json.loads, some)]))
        rate = tally.rate
    else:
        before_s = await node.call("begin", count)
        source = plain.url.replace(f"group={GROUP}", f"group={secrets.token_hex(4)}")
        async with node.bridge(source, f"call:{side}?batch={BATCH}"):
            rate, after_s = await node.call("end", timeout=TURN_S)
        there_s = after_s - before_s
    return rate, (time.process_time() - began_s + there_s) * 1e6 / count


async def compare(node: Node, title: str, plain: PlainClient) -> list[Line]:
    # A queue must be filled again for each turn. That is slow, so its turns share the records, and it has two sides.
    is_queue = isinstance(plain, PlainRabbit)
    count, sides = (ceil(RECORDS / TURNS), (PLAIN, VALUES)) if is_queue else (RECORDS, (PLAIN, BYTES, DECODING, VALUES))
    bodies = [json.dumps({"order": each, "note": "x" * 72}).encode() for each in range(count)]  # about 100 bytes
    rates: dict[str, list[float]] = {side: [] for side in sides}
    costs: dict[str, list[float]] = {side: [] for side in sides}
    for number, side in enumerate(sides * TURNS):
        if is_queue or not number:
            await plain.put(bodies)
        async with asyncio.timeout(TURN_S):
            rate, cost = await turn(node, plain, side, count)
        rates[side].append(rate)
        costs[side].append(cost)

    lines = []
    for side in filter(REFERENCE.__contains__, sides):
        same = REFERENCE[side] if REFERENCE[side] in sides else PLAIN
        rate_of, cost_of = ({each: median(figures[each]) for each in (same, PLAIN)} for figures in (rates, costs))
        lines.append(Line(f"{title}, as {side}", rates[side], "/s", beside=rate_of, times={same: TIMES}))
        lines.append(Line("… processor time for a record", costs[side], "µs", beside=cost_of))
    return lines


async def measure(kinds: list[str], services: Any) -> tuple[list[Line], list[str]]:
    lines, notes = list[Line](), list[str]()
    async with new_node("route") as node:
        command = sys.executable, "-m", "bench.bridges", "serve", node.addresses[0]
        other = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE)
        try:
            async with asyncio.timeout(TURN_S):
                while not node.agents(VALUES):  # noqa: ASYNC110
                    await asyncio.sleep(0.01)
            for title, client in map(BROKERS.__getitem__, kinds):
                with ExitStack() as stack:
                    try:
                        server = await asyncio.to_thread(stack.enter_context, getattr(services, title)())
                    except services.pytest.skip.Exception as missing:
                        notes.append(f"{title} is left out: {missing}")
                        continue
                    name = f"bench-{secrets.token_hex(4)}"
                    if client is PlainKafka:
                        server.create_topic(name)
                    async with client(server.address, name) as plain:
                        lines += await compare(node, title, plain)
        finally:
            await other.communicate(b"\n")
    return lines, notes


def main(arguments: list[str]) -> None:
    kinds = [each for each in arguments if each != "--json"] or [*BROKERS]
    if unknown := [each for each in kinds if each not in BROKERS]:
        sys.exit(f"no broker {', '.join(unknown)}; there are {', '.join(BROKERS)}")
    try:
        services = import_module("tests.services")
    except ImportError:
        print("needs a checkout with gossamer[test], whose tests start the servers", file=sys.stderr)
    else:
        show("bridges", *asyncio.run(measure(kinds, services)))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", address]:
            asyncio.run(serve(address))
        case arguments:
            main(arguments)
