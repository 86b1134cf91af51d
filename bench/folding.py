"""How long ``flush`` takes while a space of 20 MB is compacted: 100,000 registers of 200 bytes, all overwritten.

The reference is the same node a moment later, with nothing to compact. Small writes continue in both spaces. One figure
leaves out the time that the node's threads waited for a core (Linux), since other programs cause that.
"""

import asyncio
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from bench.table import Line, p99, show
from gossamer import Node

KEYS = 100_000
VALUE_BYTES = 200
TOGETHER = 500  # writes in one transaction
PAUSE_S = 0.002  # between one flush and the next small write
ROUNDS = 3


def _has_more(left: Iterator[int]) -> bool:
    return next(left, None) is not None


async def rewrite(node: Node, mark: int, until: Callable[[], bool]) -> None:
    """Overwrite all registers, a few hundred at a time. Stop early once ``until()`` is true."""
    space = node.space("large")
    for first in range(0, KEYS, TOGETHER):
        if until():
            return
        with space.transaction():
            for number in range(first, first + TOGETHER):
                space.register(f"key-{number}").set(bytes((mark,)) * VALUE_BYTES)
        await space.flush()


def waited_ms() -> float:
    """How long the threads that a flush needs have waited for a core so far: the loop's, and the disk's."""
    tasks = [thread.native_id for thread in threading.enumerate() if thread.name in ("MainThread", "gossamer-disk")]
    return sum(int(Path(f"/proc/self/task/{task}/schedstat").read_text().split()[1]) for task in tasks) / 1e6


async def flushes(node: Node, should_continue: Callable[[], bool]) -> tuple[list[float], list[float]]:
    """Milliseconds that each flush of a small write took; and the same without waiting for a core."""
    took = []
    alone = []
    while should_continue():
        node.space("large").counter("n").increment()
        node.counter("n").increment()
        waited = waited_ms()
        began = time.perf_counter()
        await node.space("main").flush()
        took.append(1000 * (time.perf_counter() - began))
        alone.append(max(0.0, took[-1] - (waited_ms() - waited)))
        await asyncio.sleep(PAUSE_S)
    return took, alone


async def main() -> None:
    during: list[list[float]] = []
    with_a_core: list[list[float]] = []
    alone: list[list[float]] = []
    with tempfile.TemporaryDirectory() as here:
        async with Node("folder", listen="127.0.0.1:0", discovery=False, data=here) as node:
            node.space("large")
            inside: Any = node  # no public attribute shows when a node folds
            base = inside._runtime.spaces._replicas["large"].state.base
            await rewrite(node, 0, lambda: False)
            for mark in range(1, ROUNDS + 1):
                while not base.is_free:  # noqa: ASYNC110 - no event reports it
                    await asyncio.sleep(PAUSE_S)
                while base.is_free:
                    await rewrite(node, mark, lambda: not base.is_free)
                took, had = await flushes(node, lambda: not base.is_free)
                during.append(took)
                with_a_core.append(had)
                left = iter(range(len(took)))
                idle, _ = await flushes(node, partial(_has_more, left))
                alone.append(idle)
    lines = [
        Line("flush while folding, p50", [statistics.median(times) for times in during], "ms",
             beside={"nothing to fold": statistics.median(map(statistics.median, alone))}),
        Line("flush while folding, p99", [p99(times) for times in during], "ms",
             beside={"nothing to fold": statistics.median(map(p99, alone))}),
        Line("the same without waiting for a core", [p99(times) for times in with_a_core], "ms", at_most=50),
    ]  # fmt: skip
    size = KEYS * VALUE_BYTES / 1e6
    show("folding", lines, [f"medians of {ROUNDS} compactions of {size:.0f} MB, {sum(map(len, during)):,} flushes"])


if __name__ == "__main__":
    asyncio.run(main())
