"""Tasks beside an earlier release, in turns: the rate of short ones, and the time of one with three steps.

Each turn starts three processes, each with a node, a disk and an agent; the first one submits. They run this file with
one of the two source trees on their path. ``python -m bench.task_release [COMMIT] [--json]``, in a checkout.
"""

import asyncio
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from io import BytesIO
from pathlib import Path
from statistics import median
from typing import Any

from bench.table import Line, show
from gossamer import Agent, Node, TaskContext

ROOT = Path(__file__).parents[1]
COMMON: dict[str, Any] = {"secret": "bench-" + "0" * 26, "listen": "127.0.0.1:0", "discovery": False}
RELEASE = "2f9621c4b"  # as in release_tree.py; this file also runs without ``bench`` on its path
TURNS = 5
SHORT, IN_FLIGHT, STEPPED = 3000, 300, 200
SPEED_MIN = 0.9  # times that of the release; turns differ by about a tenth


def worker() -> Agent:
    """What runs the tasks on each node."""
    agent = Agent("worker")

    async def add_one(number: int) -> int:
        return number + 1

    @agent.task("echo")
    async def echo(ctx: TaskContext, number: int) -> int:
        return number

    @agent.task("steps")
    async def steps(ctx: TaskContext, number: int) -> int:
        for name in ("one", "two", "three"):
            number = await ctx.step(name, add_one, number)
        return number - 3

    return agent


async def serve(data: str, address: str) -> None:
    """One of the other processes, until its standard input ends."""
    async with Node(Path(data).name, bootstrap=[address], data=data, **COMMON) as node:
        node.add(worker())
        await asyncio.to_thread(sys.stdin.read)
        os._exit(0)  # a hand-over is not measured


async def run(node: Node, name: str, count: int, in_flight: int) -> list[float]:
    """The seconds from each submission to its result."""
    numbers, took = iter(range(count)), list[float]()

    async def submit_in_turn() -> None:
        for number in numbers:
            began = time.perf_counter()
            if await (await node.submit(name, number)) != number:
                raise AssertionError(f"the task {number} has another result")
            took.append(time.perf_counter() - began)

    await asyncio.gather(*(submit_in_turn() for _ in range(in_flight)))
    return took


async def measure(data: str) -> None:
    """One turn; prints its two figures."""
    async with Node("one", data=f"{data}/one", **COMMON) as node:
        node.add(worker())
        command, pipe = (sys.executable, "-P", __file__, "--serve"), asyncio.subprocess.PIPE
        others = [
            await asyncio.create_subprocess_exec(*command, f"{data}/{name}", node.addresses[0], stdin=pipe)
            for name in ("two", "three")
        ]
        await node.wait_for_members(3, timeout=20)
        await asyncio.sleep(1.0)
        await run(node, "echo", IN_FLIGHT, IN_FLIGHT)
        stepped_ms = median(await run(node, "steps", STEPPED, 1)) * 1e3
        began = time.perf_counter()
        await run(node, "echo", SHORT, IN_FLIGHT)
        print(json.dumps([SHORT / (time.perf_counter() - began), stepped_ms]), flush=True)
        await asyncio.gather(*(each.communicate(b"\n") for each in others))


def turn(tree: Path) -> list[float]:
    """The figures of the source in ``tree``."""
    with tempfile.TemporaryDirectory() as data:
        command, env = [sys.executable, "-P", __file__, "--measure", data], {**os.environ, "PYTHONPATH": str(tree)}
        figures: list[float] = json.loads(subprocess.run(command, env=env, stdout=subprocess.PIPE, check=True).stdout)
    return figures


def main(release: str = RELEASE) -> None:
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        show("task_release", [], [f"not run: it needs a checkout that has the commit {release}"])
        return
    with tempfile.TemporaryDirectory() as tree, tarfile.open(fileobj=BytesIO(archive.stdout)) as files:
        files.extractall(tree, filter="data")
        rates, times, their_rates, their_times = zip(
            *([*turn(ROOT), *turn(Path(tree))] for _ in range(TURNS)), strict=True
        )
    lines = [
        Line("short tasks", rates, "/s", beside={release: median(their_rates)}, times={release: SPEED_MIN}),
        Line("a task of three steps", times, "ms", beside={release: median(their_times)}, times={release: SPEED_MIN}),
    ]
    notes = [f"medians of {TURNS} turns: {SHORT:,} short tasks, {IN_FLIGHT} at a time; {STEPPED} others, one at a time"]
    show("task_release", lines, notes)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["--serve", data, address]:
            asyncio.run(serve(data, address))
        case ["--measure", data]:
            asyncio.run(measure(data))
        case words:
            main(*(each for each in words if each != "--json"))
