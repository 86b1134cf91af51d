"""A space of 100 MB: how long the event loop of a node stands still while the space is folded, while a node joins and
starts again, and while the space is read again, as after a fork. Small writes go on meanwhile.

Reference: 50 ms, which people do not notice, and what the other member says: whether it ever suspected the node. A step
counts as far as this process computed meanwhile, in any thread: the rest of it waits for a core that others have.
"""

from __future__ import annotations

import asyncio
import gc
import tempfile
import time
from dataclasses import replace
from operator import attrgetter

from gossamer.bench.nodes import SECRET, Peer, peer
from gossamer.bench.stalls import Flushes, Steps
from gossamer.bench.table import Line, show
from mesh import Node
from mesh.state.replica.rebuilding import rebuild

KEYS, VALUE_BYTES, TOGETHER = 440_000, 200, 500
ROUNDS = 3
FOLDED_S = 20.0  # after the last write of all, small ones go on for so long, and much is folded


def renew() -> None:
    """Free what the last life left, as the end of its process would, and have the garbage collector pass by what was
    imported, as ``gossamer up`` does."""
    gc.collect()
    gc.freeze()


def node(name: str, data: str, bootstrap: tuple[str, ...] = ()) -> Node:
    return Node(name, secret=SECRET, listen="127.0.0.1:0", discovery=False, data=data, bootstrap=bootstrap)


async def fill(data: str, keys: int) -> tuple[Steps, float]:
    """Write all of it, and let it be folded. The steps of the loop while it was folded, and the p99 of flushes."""
    async with node("first", data) as first:
        space = first.space("main")
        for begin in range(0, keys, TOGETHER):
            with space.transaction():
                for number in range(begin, begin + TOGETHER):
                    space.register(f"key-{number}").set(bytes(VALUE_BYTES))
            await space.flush()
        async with Steps() as steps, Flushes(space) as flushes:
            await asyncio.sleep(FOLDED_S * keys / KEYS)
    return steps, flushes.p99


async def live(data: str, other: Peer, keys: int) -> tuple[Steps, float, float]:
    """A life of a node beside ``other``: its longest steps, the p99 of flushes, and seconds until it has all."""
    address, began = await other.ask(do="address"), time.perf_counter()
    async with Steps() as steps, node("second", data, (address,)) as second, Flushes(second.space("main")) as flushes:
        while second.register(f"key-{keys - 1}").value is None:  # noqa: ASYNC110 - watching would cost
            await asyncio.sleep(0.02)
        took = time.perf_counter() - began
        await asyncio.sleep(3.0)  # long enough to be suspected, if it was silent
    return steps, flushes.p99, took


async def serve(data: str, other: str, keys: int) -> tuple[Steps, float, int]:
    """A node sends all of it to a new member: its longest steps, the p99 of flushes, and how often it was doubted."""
    async with node("first", data) as first, peer(other, first.addresses) as new:
        async with Steps() as steps, Flushes(first.space("main")) as flushes:
            await new.ask(do="until", count=keys)
        return steps, flushes.p99, await new.ask(do="doubts")


async def read_again(data: str) -> tuple[Steps, float]:
    """Let a node that holds all of it make its document anew: the longest steps, and how many seconds it took."""
    async with node("second", data) as second:
        assert second._runtime is not None
        replica = second._runtime.spaces._replicas["main"]
        await asyncio.sleep(3.0)  # what a start leaves to be done
        clock, began = second.space("main").clock, time.perf_counter()
        async with Steps() as steps:
            replica.perform(rebuild(replica.state))
            while replica.state.is_stale:  # noqa: ASYNC110 - watching would cost
                await asyncio.sleep(0.05)
            took = time.perf_counter() - began
            await asyncio.sleep(3.0)  # the old document is let go of
        assert second.space("main").clock == clock
    return steps, took


async def measure(keys: int) -> tuple[list[Line], list[Line]]:
    """What has a target, and what grows with the space."""
    steps, flush, took = dict[str, Steps](), dict[str, float](), dict[str, float]()
    with tempfile.TemporaryDirectory() as here:
        renew()
        steps["folding"], flush["folding"] = await fill(f"{here}/first", keys)
        async with peer(f"{here}/first") as other:
            memory = await other.ask(do="memory")
            for what in ("joining", "starting again"):
                renew()
                steps[what], flush[what], took[what] = await live(f"{here}/second", other, keys)
            doubts = await other.ask(do="doubts")
        renew()
        steps["sending it"], flush["sending it"], more = await serve(f"{here}/first", f"{here}/third", keys)
        renew()
        steps["reading it again"], took["reading it again"] = await read_again(f"{here}/second")
    lines = []
    for what, each in steps.items():
        note = f"{each.whole:.0f} ms with all waiting for a core"
        lines.append(Line(f"longest step of the loop, {what}", [each.longest], "ms", at_most=50, note=note))
    lines += [Line(f"flush of a small write, p99, {what}", [ms], "ms", at_most=50) for what, ms in flush.items()]
    lines.append(Line("suspected by the other member", [doubts + more], "times", at_most=0))
    sizes = [Line(f"until it has all, {what}", [seconds], "s") for what, seconds in took.items()]
    return lines, [*sizes, Line("memory of a process with all of it", [memory], "MB")]


def medians(runs: list[list[Line]]) -> list[Line]:
    """Each line with the figures of all runs."""
    return [replace(same[0], rounds=[each.seen for each in same]) for same in zip(*runs, strict=True)]


async def main() -> None:
    runs = [(await measure(KEYS // 10), await measure(KEYS)) for _ in range(ROUNDS)]
    bounded = [max(same, key=attrgetter("seen")) for same in zip(*(whole[0] for _, whole in runs), strict=True)]
    tenth, whole = (medians([run[size][1] for run in runs]) for size in (0, 1))
    growth = [
        Line(f"beside a tenth: {large.what}", [large.seen / small.seen], "x", at_most=10)
        for small, large in zip(tenth, whole, strict=True)
    ]
    notes = [f"{KEYS:,} registers of {VALUE_BYTES} bytes; steps and flushes: the worst of {ROUNDS} runs, else medians"]
    show("large", [*bounded, *whole, *growth], notes)


if __name__ == "__main__":
    asyncio.run(main())
