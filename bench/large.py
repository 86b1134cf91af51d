"""How long the event loop of a node stalls with a space of 100 MB.

The phases are a compaction, garbage collection, a join, a restart, and a rebuild as after a fork. Small writes
continue, and all keys are watched.

    python -m bench.large [SHAPE …]

The other member must never suspect the node. A loop iteration is measured by the CPU time of all threads,
which excludes waiting for a core. Each run of a node is a new process, with default settings.
"""

import asyncio
import sys
import tempfile
import time
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from typing import Any, NamedTuple

from bench.nodes import SECRET, peer
from bench.shapes import SHAPES
from bench.stalls import Flushes, Steps, watched
from bench.table import Line, show
from gossamer import Node
from gossamer.crdt import VectorClock
from gossamer.mesh.state.replica.joining.rebuilding import rebuild
from gossamer.mesh.state.replica.logs.retirement import clean_up
from gossamer.mesh.state.replica.replica import Replica

GROWN = "registers"  # this shape is also measured at a tenth of its size
ROUNDS = 3  # for that shape; the others run once
COMPACTED_S = 20.0  # how long the compaction is measured after the space is filled
REMOVED_EVERY = 100  # items


class Phase(NamedTuple):
    """The figures of one phase, such as a join."""

    step_ms: float  # the longest
    waiting_ms: float  # the longest step in wall time
    flush_ms: float | None = None  # p99
    took_s: float | None = None  # until the node had the whole space
    own_ms: float | None = None  # the longest step in CPU time of the loop's thread


class SpaceFigures(NamedTuple):
    """The figures of all phases for one space."""

    phases: dict[str, Phase]
    doubts: int  # how often a node was suspected
    memory_mb: float


def node(name: str, data: str, bootstrap: tuple[str, ...] = ()) -> Node:
    return Node(name, secret=SECRET, listen="127.0.0.1:0", discovery=False, data=data, bootstrap=bootstrap)


def replica_of(running: Node) -> Replica:
    assert running._runtime is not None
    return running._runtime.spaces._replicas["main"]


async def fill(data: str, name: str, share: float) -> tuple[dict[str, Phase], dict[str, int]]:
    """Write ``share`` of a shape, compact it, and remove some items. Returns the figures and the final clock."""
    shape = SHAPES[name]
    async with node("first", data) as first:
        space = first.space("main")
        for begin in range(0, int(shape.items * share), shape.together):
            with space.transaction():
                for number in range(begin, begin + shape.together):
                    shape.write(space, number)
            await space.flush()
        async with Steps() as steps, Flushes(space) as flushes:
            await asyncio.sleep(COMPACTED_S * share)
        for number in reversed(range(0, int(shape.items * share), REMOVED_EVERY)):
            shape.remove(space, number)
        await space.flush()
        phases = {"folding": Phase(steps.longest, steps.whole, flushes.p99), "collecting garbage": await collect(first)}
        return phases, dict(space.clock)


async def collect(alone: Node) -> Phase:
    """Collect garbage on a node without other members, as it does every ``gc_interval_s``."""
    replica = replica_of(alone)
    async with Steps() as steps, Flushes(alone.space("main")) as flushes:
        await asyncio.sleep(0.1)
        replica.perform(clean_up(replica.state))
        while replica.state.admission.is_collecting:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.005)
        await asyncio.sleep(1.0)
    return Phase(steps.longest, steps.whole, flushes.p99)


async def catch_up(data: str, address: str, clock: Mapping[str, int]) -> Phase:
    """Join the member at ``address``, and run until this node has all writes up to ``clock``."""
    began = time.perf_counter()
    async with Steps() as steps, node("second", data, (address,)) as second:
        space = second.space("main")
        async with Flushes(space) as flushes, watched(space):
            while not VectorClock(clock) <= space.clock:  # noqa: ASYNC110 - no event reports the clock
                await asyncio.sleep(0.02)
            took = time.perf_counter() - began
            await asyncio.sleep(3.0)  # long enough to be suspected, if it was silent
    return Phase(steps.longest, steps.whole, flushes.p99, took, steps.own)


async def serve(data: str, other: str, clock: Mapping[str, int]) -> tuple[Phase, int]:
    """Send the space to a new member. Also returns how often that member suspected this node."""
    async with node("first", data) as first, peer(other, first.addresses) as new:
        async with Steps() as steps, Flushes(first.space("main")) as flushes:
            await new.ask(do="until", count=sum(clock.values()))
        return Phase(steps.longest, steps.whole, flushes.p99), await new.ask(do="doubts")


async def read_again(data: str) -> Phase:
    """Rebuild the document of a node that has the whole space."""
    async with node("second", data) as second:
        replica = replica_of(second)
        await asyncio.sleep(3.0)  # for the background work of the start
        clock = second.space("main").clock
        began = time.perf_counter()
        async with Steps() as steps, watched(second.space("main")):
            replica.perform(rebuild(replica.state))
            while replica.state.rebuild.is_stale:  # noqa: ASYNC110 - no event reports it
                await asyncio.sleep(0.005)
            took = time.perf_counter() - began
            await asyncio.sleep(3.0)  # freeing the old document counts too
        assert second.space("main").clock == clock
    return Phase(steps.longest, steps.whole, took_s=took)


def _run[T](work: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    return asyncio.run(work(*arguments))


async def in_new_process[T](work: Callable[..., Coroutine[Any, Any, T]], *arguments: object) -> T:
    """Run ``work`` in a new process, and return its result."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return await asyncio.wrap_future(pool.submit(_run, work, *arguments))


async def measure(name: str, share: float = 1.0) -> SpaceFigures:
    """Measure all phases with ``share`` of a shape's items."""
    with tempfile.TemporaryDirectory() as here:
        phases, clock = await in_new_process(fill, f"{here}/first", name, share)
        async with peer(f"{here}/first") as other:
            memory = await other.ask(do="memory")
            address = await other.ask(do="address")
            for what in ("joining", "starting again"):
                phases[what] = await in_new_process(catch_up, f"{here}/second", address, clock)
            doubts = await other.ask(do="doubts")
        phases["sending it"], more = await in_new_process(serve, f"{here}/first", f"{here}/third", clock)
        phases["reading it again"] = await in_new_process(read_again, f"{here}/second")
    return SpaceFigures(phases, doubts + more, memory)


def stalls(name: str, runs: list[SpaceFigures]) -> list[Line]:
    """Return the longest steps and flushes of these runs."""
    steps = []
    flushes = []
    for what in runs[0].phases:
        phases = [run.phases[what] for run in runs]
        worst = max(phases, key=lambda phase: phase.step_ms)
        note = f"{worst.waiting_ms:.0f} ms with all waiting for a core"
        steps.append(Line(f"{name}: longest step, {what}", [worst.step_ms], "ms", note=note))
        if p99s := [phase.flush_ms for phase in phases if phase.flush_ms is not None]:
            flushes.append(Line(f"{name}: flush, p99, {what}", [max(p99s)], "ms"))
    doubts = Line(f"{name}: suspected by the other member", [sum(run.doubts for run in runs)], "times", at_most=0)
    return [*steps, *flushes, doubts]


def sizes(name: str, runs: list[SpaceFigures]) -> list[Line]:
    """Return the figures that grow with the space: durations and memory."""
    lines = []
    for what in runs[0].phases:
        durations = [run.phases[what].took_s for run in runs]
        seconds = [took for took in durations if took is not None]
        if seconds:
            lines.append(Line(f"{name}: until it has all, {what}", seconds, "s"))
    return [*lines, Line(f"{name}: memory of a process", [run.memory_mb for run in runs], "MB")]


async def main(names: list[str]) -> None:
    for name in names:
        runs = []
        tenths = []
        for _ in range(ROUNDS if name == GROWN else 1):
            runs.append(await measure(name))
            if name == GROWN:
                tenths.append(await measure(name, 0.1))
        lines = [*stalls(name, runs), *sizes(name, runs)]
        if tenths:
            for large, small in zip(sizes(name, runs), sizes(name, tenths), strict=True):
                lines.append(Line(f"{large.what}, beside a tenth", [large.seen / small.seen], "x", at_most=10))
        rounds = f"; steps and flushes: the worst of {len(runs)} runs, else medians" if len(runs) > 1 else ""
        show("large", lines, [f"{SHAPES[name].items:,} {SHAPES[name].what}{rounds}"])


if __name__ == "__main__":
    asked = [name for name in sys.argv[1:] if name != "--json"]
    if unknown := [name for name in asked if name not in SHAPES]:
        sys.exit(f"unknown shape {', '.join(unknown)}; choose from {', '.join(SHAPES)}")
    asyncio.run(main(asked or list(SHAPES)))
