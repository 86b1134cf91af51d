"""A space of 100 MB: how long the event loop of a node stands still while the space is folded, while its garbage is
collected, while a node joins and starts again, and while the space is read again, as after a fork. Small writes go on,
and all keys are watched.

    python -m gossamer.bench.large [SHAPE …]

The reference is the other member: whether it ever suspected the node. A step counts as far as this process computed
meanwhile, in any thread: the rest of it waits for a core that others have. Each life of a node is a new process, with
default settings.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import Any, NamedTuple, TypeVar

from crdt import VectorClock
from gossamer.bench.nodes import SECRET, peer
from gossamer.bench.shapes import SHAPES
from gossamer.bench.stalls import Flushes, Steps, watched
from gossamer.bench.table import Line, show
from mesh import Node
from mesh.state.replica.rebuilding import rebuild
from mesh.state.replica.replica import Replica
from mesh.state.replica.retirement import tend

T = TypeVar("T")

GROWN, ROUNDS = "registers", 3  # this shape is measured so often, and at a tenth of its size too
FOLDED_S = 20.0  # after the last write of all, small ones go on for so long, and much is folded
REMOVED_EVERY = 100  # items


class Life(NamedTuple):
    """What was seen in one life of a node."""

    step_ms: float  # the longest
    waiting_ms: float  # the same, with all waiting for a core
    flush_ms: float | None = None  # p99
    took_s: float | None = None  # until it had all
    own_ms: float | None = None  # the longest step in processor time of the loop's thread


class Run(NamedTuple):
    """What was seen of one space."""

    lives: dict[str, Life]
    doubts: int
    memory_mb: float


def node(name: str, data: str, bootstrap: tuple[str, ...] = ()) -> Node:
    return Node(name, secret=SECRET, listen="127.0.0.1:0", discovery=False, data=data, bootstrap=bootstrap)


def replica_of(running: Node) -> Replica:
    assert running._runtime is not None
    return running._runtime.spaces._replicas["main"]


async def fill(data: str, name: str, share: float) -> tuple[dict[str, Life], dict[str, int]]:
    """Write such a share of a shape, let it be folded, and remove some of it. Also returns the clock after that."""
    shape = SHAPES[name]
    async with node("first", data) as first:
        space = first.space("main")
        for begin in range(0, int(shape.items * share), shape.together):
            with space.transaction():
                for number in range(begin, begin + shape.together):
                    shape.write(space, number)
            await space.flush()
        async with Steps() as steps, Flushes(space) as flushes:
            await asyncio.sleep(FOLDED_S * share)
        for number in reversed(range(0, int(shape.items * share), REMOVED_EVERY)):
            shape.remove(space, number)
        await space.flush()
        lives = {"folding": Life(steps.longest, steps.whole, flushes.p99), "collecting garbage": await collect(first)}
        return lives, dict(space.clock)


async def collect(alone: Node) -> Life:
    """Let a node that knows no other member do what is due every ``gc_interval_s``."""
    replica = replica_of(alone)
    async with Steps() as steps, Flushes(alone.space("main")) as flushes:
        await asyncio.sleep(0.1)
        replica.perform(tend(replica.state, lead=True, is_awaited=lambda actor: True, counted=()))
        while replica.state.is_tended:  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(0.005)
        await asyncio.sleep(1.0)
    return Life(steps.longest, steps.whole, flushes.p99)


async def live(data: str, address: str, clock: Mapping[str, int]) -> Life:
    """Start beside the member at ``address``, and go on until all of ``clock`` is here."""
    began = time.perf_counter()
    async with Steps() as steps, node("second", data, (address,)) as second:
        space = second.space("main")
        async with Flushes(space) as flushes, watched(space):
            while not VectorClock(clock) <= space.clock:  # noqa: ASYNC110 - no event tells of the clock
                await asyncio.sleep(0.02)
            took = time.perf_counter() - began
            await asyncio.sleep(3.0)  # long enough to be suspected, if it was silent
    return Life(steps.longest, steps.whole, flushes.p99, took, steps.own)


async def serve(data: str, other: str, clock: Mapping[str, int]) -> tuple[Life, int]:
    """Send all of it to a new member. Also returns how often that one doubted this node."""
    async with node("first", data) as first, peer(other, first.addresses) as new:
        async with Steps() as steps, Flushes(first.space("main")) as flushes:
            await new.ask(do="until", count=sum(clock.values()))
        return Life(steps.longest, steps.whole, flushes.p99), await new.ask(do="doubts")


async def read_again(data: str) -> Life:
    """Let a node that holds all of it make its document anew."""
    async with node("second", data) as second:
        replica = replica_of(second)
        await asyncio.sleep(3.0)  # what a start leaves to be done
        clock, began = second.space("main").clock, time.perf_counter()
        async with Steps() as steps, watched(second.space("main")):
            replica.perform(rebuild(replica.state))
            while replica.state.is_stale:  # noqa: ASYNC110 - no event tells of it
                await asyncio.sleep(0.005)
            took = time.perf_counter() - began
            await asyncio.sleep(3.0)  # the old document is let go of
        assert second.space("main").clock == clock
    return Life(steps.longest, steps.whole, took_s=took)


def _run(life: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    return asyncio.run(life(*arguments))


async def apart(life: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    """Run it in a new process."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return await asyncio.wrap_future(pool.submit(_run, life, *arguments))


async def measure(name: str, share: float = 1.0) -> Run:
    """All lives with such a share of a shape."""
    with tempfile.TemporaryDirectory() as here:
        lives, clock = await apart(fill, f"{here}/first", name, share)
        async with peer(f"{here}/first") as other:
            memory, address = await other.ask(do="memory"), await other.ask(do="address")
            for what in ("joining", "starting again"):
                lives[what] = await apart(live, f"{here}/second", address, clock)
            doubts = await other.ask(do="doubts")
        lives["sending it"], more = await apart(serve, f"{here}/first", f"{here}/third", clock)
        lives["reading it again"] = await apart(read_again, f"{here}/second")
    return Run(lives, doubts + more, memory)


def stalls(name: str, runs: list[Run]) -> list[Line]:
    """The worst of these runs."""
    steps, flushes = [], []
    for what in runs[0].lives:
        lives = [run.lives[what] for run in runs]
        worst = max(lives, key=lambda life: life.step_ms)
        note = f"{worst.waiting_ms:.0f} ms with all waiting for a core"
        steps.append(Line(f"{name}: longest step, {what}", [worst.step_ms], "ms", note=note))
        if p99s := [life.flush_ms for life in lives if life.flush_ms is not None]:
            flushes.append(Line(f"{name}: flush, p99, {what}", [max(p99s)], "ms"))
    doubts = Line(f"{name}: suspected by the other member", [sum(run.doubts for run in runs)], "times", at_most=0)
    return [*steps, *flushes, doubts]


def sizes(name: str, runs: list[Run]) -> list[Line]:
    """What grows with the space."""
    lines = []
    for what in runs[0].lives:
        if seconds := [took for run in runs if (took := run.lives[what].took_s) is not None]:
            lines.append(Line(f"{name}: until it has all, {what}", seconds, "s"))
    return [*lines, Line(f"{name}: memory of a process", [run.memory_mb for run in runs], "MB")]


async def main(names: list[str]) -> None:
    for name in names:
        runs, tenths = [], []
        for _ in range(ROUNDS if name == GROWN else 1):
            runs.append(await measure(name))
            tenths += [await measure(name, 0.1)] if name == GROWN else []
        lines = [*stalls(name, runs), *sizes(name, runs)]
        for large, small in zip(sizes(name, runs), sizes(name, tenths), strict=True) if tenths else ():
            lines.append(Line(f"{large.what}, beside a tenth", [large.seen / small.seen], "x", at_most=10))
        rounds = f"; steps and flushes: the worst of {len(runs)} runs, else medians" * (len(runs) > 1)
        show("large", lines, [f"{SHAPES[name].items:,} {SHAPES[name].what}{rounds}"])


if __name__ == "__main__":
    asked = [each for each in sys.argv[1:] if each != "--json"]
    if unknown := [each for each in asked if each not in SHAPES]:
        sys.exit(f"no shape {', '.join(unknown)}; there are {', '.join(SHAPES)}")
    asyncio.run(main(asked or list(SHAPES)))
