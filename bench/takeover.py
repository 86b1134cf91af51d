"""Agents in three processes: how soon a new one is found, and what a ``kill -9`` of its node does to calls under way.

``python -m bench takeover [--json]``. Times are by the clock that all processes of one machine share.
"""

import asyncio
import json
import sys
import time
from collections import Counter
from typing import Any

from bench.nodes import ROOT, SECRET
from bench.table import Line, show
from gossamer import Agent, Node

ROUNDS = 3
AGENTS = 10
CALLERS = 8
WORK_S = 0.05  # of each call
COMMON: dict[str, Any] = {"secret": SECRET, "mesh": "bench-takeover", "listen": "127.0.0.1:0", "discovery": False}


def worker(name: str) -> Agent:
    """An agent whose calls take a while."""
    agent = Agent(name)

    @agent.capability("work", idempotent=True)
    async def work(number: int) -> int:
        await asyncio.sleep(WORK_S)
        return number

    return agent


async def serve(address: str) -> None:
    """One agent at the start, and another for each line of standard input."""
    async with Node(None, bootstrap=[address], **COMMON) as node:
        node.add(worker("first"))
        await node.wait_for_members(2, timeout=20)
        print(json.dumps(str(node.id)), flush=True)
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            at = time.monotonic_ns()
            node.add(worker(name))
            print(at, flush=True)


class Other:
    """Another process with a node and agents."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.id = ""

    async def line(self) -> Any:
        assert self.process.stdout is not None
        return json.loads(await self.process.stdout.readline())

    async def add(self, name: str) -> int:
        """Add an agent in that process, and return the time of that in nanoseconds."""
        assert self.process.stdin is not None
        self.process.stdin.write(f"{name}\n".encode())
        return int(await self.line())


async def start(address: str) -> Other:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.takeover", address, stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE, cwd=ROOT,
    )  # fmt: skip
    other = Other(process)
    other.id = await other.line()
    return other


async def until(condition: Any) -> int:
    """Wait until ``condition()`` is true, and return the time in nanoseconds."""
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    return time.monotonic_ns()


async def found(node: Node, other: Other, number: int) -> float:
    """Milliseconds from adding an agent there to having it in the list here."""
    name = f"{number} of {other.id[:16]}"  # those of a killed node stay in the list for a while
    seen = asyncio.ensure_future(until(lambda: any(agent.name == name for agent in node.agents("work"))))
    added_ns = await other.add(name)
    seen_ns = await seen
    return (seen_ns - added_ns) / 1e6


async def killed(node: Node, other: Other) -> tuple[float, Counter[str]]:
    """Milliseconds from ``kill -9`` until no call goes there, and what became of all calls."""
    ended = Counter[str]()
    is_over = False

    async def call() -> None:
        while not is_over:
            try:
                await node.call("work", 1, timeout=20.0)
                ended["answered"] += 1
            except Exception as error:  # noqa: BLE001 - all errors are counted
                ended[type(error).__name__] += 1

    def is_passed_over() -> bool:
        return all(provider["reason"] for provider in node.explain_call("work") if provider["node"] == other.id)

    calls = [asyncio.ensure_future(call()) for _ in range(CALLERS)]
    while ended["answered"] < 4 * CALLERS:  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    at = time.monotonic_ns()
    other.process.kill()
    took = await until(is_passed_over) - at
    is_over = True
    await asyncio.gather(*calls)
    await other.process.wait()
    return took / 1e6, ended


async def main() -> None:
    finds = []
    takeovers = []
    ended = Counter[str]()
    async with Node("caller", **COMMON) as node:
        stays = await start(node.addresses[0])
        try:
            for _ in range(ROUNDS):
                other = await start(node.addresses[0])
                await until(lambda other=other: any(str(agent.node.id) == other.id for agent in node.agents("work")))
                finds += [await found(node, other, number) for number in range(AGENTS)]
                took, calls = await killed(node, other)
                takeovers.append(took)
                ended += calls
        finally:
            stays.process.kill()
            await stays.process.wait()
    answered = ended.pop("answered")
    lines = [
        Line("a new agent is listed on another node", finds, "ms", at_most=200),
        Line("the slowest of them", [max(finds)], "ms", at_most=200),
        Line("after kill -9 no call goes to its agents", takeovers, "ms", at_most=1000),
        Line("the slowest of them", [max(takeovers)], "ms", at_most=1000),
        Line("failed calls", [ended.total()], "", at_most=0, note=str(dict(ended)) if ended else ""),
    ]
    summary = f"{ROUNDS} kills with {CALLERS} calls under way, {answered} answered"
    show("takeover", lines, [f"{len(finds)} agents, {summary}"])


if __name__ == "__main__":
    if len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
        asyncio.run(serve(sys.argv[1]))
    else:
        asyncio.run(main())
