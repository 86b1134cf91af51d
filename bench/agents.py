"""Measures calls by capability, beside ``node.request`` to the same node and Ray's actor calls.

Calls and requests use the same two processes and the same link. Short runs alternate, since the machine may have other
work. The body has 100 bytes, and the function returns it. ``python -m bench agents [--json]``.
"""

import asyncio
import os
import sys
import time
from collections import deque
from contextlib import ExitStack
from importlib.util import find_spec
from typing import Any

from bench.messages import Gossamer, Seen
from bench.nodes import SECRET
from bench.rivals import BODY_BYTES, plain
from bench.table import Line, show
from gossamer import Agent, Node

ROUNDS = 15
QUESTIONS = 100
IN_FLIGHT = 64
SLOWER_MAX = 1.5  # a call's latency, divided by a request's
RATE_MIN = 0.5  # the rate of calls, divided by that of requests
LATENCY = "call, p50"
RATE = f"calls, {IN_FLIGHT} at once"
REQUEST = "request"
RAY = "Ray"
WITHOUT_RAY = "Ray is left out, since it has no build for Python 3.15: `make bench-ray` measures it on 3.14"


class Called(Gossamer):
    """Calls an agent on the other node. If ``calls`` is false, it uses ``node.request`` instead."""

    command = "bench.agents"
    calls = True

    async def connect(self, report: dict[str, Any]) -> None:
        await super().connect(report)
        async with asyncio.timeout(10):
            while not self.node.agents("echo"):  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    async def ask_once(self) -> None:
        if self.calls:
            await self.node.call("echo", plain())
        else:
            await self.node.request(self.to, "echo", plain())


async def serve(address: str) -> None:
    agent = Agent("echoes")

    @agent.capability("echo")
    async def echo(body: bytes) -> bytes:
        return body

    async with Node("callee", secret=SECRET, listen="127.0.0.1:0", bootstrap=[address], discovery=False) as node:
        node.add(agent)

        @node.on("echo")
        async def answer(request: Any) -> Any:
            return request.body

        await node.wait_for_members(2, timeout=10)
        print("{}", flush=True)
        await asyncio.Event().wait()


class Actor:
    """What Ray runs in a process of its own."""

    def echo(self, body: bytes) -> bytes:
        return body


class Ray:
    """Calls one actor through Ray's blocking interface. ``processes`` is the number of workers for tasks."""

    def __init__(self, processes: int = 1) -> None:
        self._processes = processes

    def __enter__(self) -> Ray:
        # By default Ray sends usage statistics, and finds its own address by way of a public one. Keep it local.
        os.environ |= {
            "RAY_USAGE_STATS_ENABLED": "0", "RAY_USAGE_STATS_REPORT_URL": "", "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
        }  # fmt: skip
        import ray

        self._ray: Any = ray
        self._ray.init(
            address="local", num_cpus=self._processes, num_gpus=0, include_dashboard=False, log_to_driver=False,
            logging_level="ERROR", _node_ip_address="127.0.0.1",
        )  # fmt: skip
        self._actor = self._ray.remote(Actor).remote()
        return self

    def __exit__(self, *_: object) -> None:
        self._ray.shutdown()

    async def ask(self, count: int) -> float:
        return await asyncio.to_thread(self._ask, count)  # our own nodes keep running meanwhile

    async def ask_many(self, count: int, in_flight: int) -> float:
        return await asyncio.to_thread(self._ask_many, count, in_flight)

    def _ask(self, count: int) -> float:
        times = []
        for _ in range(count):
            began = time.perf_counter()
            self._ray.get(self._actor.echo.remote(plain()))
            times.append(time.perf_counter() - began)
        return sorted(times)[count // 2]

    def _ask_many(self, count: int, in_flight: int) -> float:
        began = time.perf_counter()
        under_way = deque[Any]()
        for _ in range(count):
            if len(under_way) == in_flight:
                self._ray.get(under_way.popleft())
            under_way.append(self._actor.echo.remote(plain()))
        self._ray.get(list(under_way))
        return count / (time.perf_counter() - began)


async def measure(side: Called | Ray, name: str, seen: Seen) -> None:
    """Measure one round of latency and rate."""
    seen.add(LATENCY, name, await side.ask(QUESTIONS) * 1e3)
    seen.add(RATE, name, await side.ask_many(10 * IN_FLIGHT, IN_FLIGHT))


async def main() -> None:
    seen = Seen()
    has_ray = find_spec("ray") is not None
    with ExitStack() as stack:
        ray = stack.enter_context(Ray()) if has_ray else None
        side = Called()
        async with side:
            await measure(side, "", Seen())  # to warm up
            if ray is not None:
                await measure(ray, "", Seen())
            for _ in range(ROUNDS):
                for calls, name in ((True, Gossamer.name), (False, REQUEST)):
                    side.calls = calls
                    await measure(side, name, seen)
                if ray is not None:
                    await measure(ray, RAY, seen)
    lines = [
        seen.line(LATENCY, "ms"),
        Line("a call's time, in requests", seen.ratio(LATENCY, REQUEST), "x", at_most=SLOWER_MAX),
        seen.line(RATE, "/s"),
        Line("their rate, in requests", seen.ratio(RATE, REQUEST), "x", at_least=RATE_MIN),
    ]
    notes = [f"medians of {ROUNDS} rounds; bodies of {BODY_BYTES + 2} bytes; Ray neither signs nor encrypts"]
    show("agents", lines, notes if has_ray else [*notes, WITHOUT_RAY])


if __name__ == "__main__":
    if sys.argv[1:2] == [Gossamer.name]:
        asyncio.run(serve(sys.argv[2]))
    else:
        asyncio.run(main())
