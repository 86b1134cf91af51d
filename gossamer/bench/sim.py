"""How much of the world's time a CPU second simulates: a story under all faults, and quiet meshes of several sizes.

CPU time, not wall time. Beside each: a bare heap that pops and pushes as many timers, and stock asyncio that rings as
many; what is above those is the mesh itself, every byte of which runs. The clock is the thread's: once a story has set
a timer on CPU time (``step_timeout``), Linux moves that of the process in steps of several milliseconds.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import time
from collections.abc import Callable
from random import Random

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from gossamer.bench.growth import cost
from gossamer.bench.sim_http import http_echo
from gossamer.bench.table import Line, show
from mesh import Agent, TaskContext
from sim import World, converged
from sim.base.plan import Planned
from sim.chaos.nemesis import Nemesis
from sim.chaos.strategies import schedules
from sim.clients.workload import Workload
from sim.scenario import find
from sim.scenarios.split import everybody_sees_everybody

STORY, SEEDS = "chaos", range(1, 17)
NAMES, EXAMPLES = [f"n{number}" for number in range(1, 6)], 100
GROWN, GROWN_S = (10, 100), 10  # nodes of the usual size and of ten times that, and simulated seconds
# Nodes, simulated seconds, writes of each a second, whether one after another: the target in s.
LARGE = {(100, 60, 1, False): 60.0, (100, 60, 1, True): 60.0, (1000, 60, 0, False): 120.0}
SIZES = {5: (30, None), 12: (20, 15.0), 30: (8, None)}  # nodes: seconds of the world's time, and the target


def cpu(work: Callable[[], object]) -> float:
    """CPU seconds that ``work`` takes."""
    began = time.thread_time()
    work()
    return time.thread_time() - began


def bare_heap(events: int) -> None:
    """Pop the next of a thousand timers and push another, ``events`` times."""
    rng = Random(0)
    heap = [(rng.random(), number) for number in range(1000)]
    heapq.heapify(heap)
    for number in range(events):
        when, _ = heapq.heappop(heap)
        heapq.heappush(heap, (when + rng.random(), number))


def stock_asyncio(events: int) -> None:
    """Ring ``events`` timers of asyncio's own loop, each armed by the one before, all due at once."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        done = loop.create_future()

        def ring(left: int) -> None:
            if left:
                loop.call_later(0, ring, left - 1)
            else:
                done.set_result(None)

        ring(events)
        await done

    asyncio.run(main())


def beside(events: int, seconds: float) -> dict[str, float]:
    """What the references would simulate in a CPU second, had they as many events and nothing in them."""
    return {
        "bare heap": seconds / cpu(lambda: bare_heap(events)),
        "asyncio's timers": seconds / cpu(lambda: stock_asyncio(events)),
    }


def told() -> list[Line]:
    """The story, seed after seed."""
    story = find(STORY)
    story.run(0)  # imports, and the key of the mesh's secret
    rounds, speeds = [], []
    seconds = events = 0.0
    for seed in SEEDS:
        began = time.thread_time()
        outcome = story.run(seed)
        took = time.thread_time() - began
        rounds.append(1 / took)
        speeds.append(outcome.seconds / took)
        seconds += outcome.seconds
        events += outcome.stats["steps"]
    return [
        Line(f"{STORY}: seeds", rounds, "/s", at_least=4.0),
        Line(f"{STORY}: simulated seconds", speeds, "/s", beside=beside(int(events), seconds)),
        Line(f"{STORY}: events a simulated second", [events / seconds], ""),
    ]


def hypothesised(seconds: float, faults_max: int) -> Line:
    """100 examples that Hypothesis draws: five nodes, two writes a second each, faults, and then all is demanded."""

    @settings(
        max_examples=EXAMPLES, deadline=None, derandomize=True, database=None, suppress_health_check=list(HealthCheck)
    )
    @given(seed=st.integers(0, 1000), faults=schedules(NAMES, seconds, faults_max=faults_max))
    def story(seed: int, faults: list[Planned]) -> None:
        with World(seed) as world:
            world.spawn(names=NAMES)
            world.run_until(everybody_sees_everybody)
            workload = Workload(world)
            workload.start()
            nemesis = Nemesis(world, faults)
            nemesis.run(seconds)
            workload.stop()
            nemesis.end()
            world.run_until(everybody_sees_everybody, within=40.0)
            world.run_until(converged, within=40.0)
            workload.check_end()

    what = f"{EXAMPLES} Hypothesis examples, up to {faults_max} faults in {seconds:g} s"
    return Line(what, [cpu(story)], "s", at_most=25.0)


def written(nodes: int, seconds: int, at_least: float | None = None) -> list[Line]:
    """``nodes`` that write once a second each, without faults."""
    with World(seed=7) as world:
        world.spawn(nodes)
        world.run_for(3.0)
        before, frames, speeds = world.loop.steps, world.network.frames["sent"], []
        for _ in range(seconds):
            began = time.thread_time()
            for each in world.nodes:
                each.node.counter("n").increment()
            world.run_for(1.0)
            speeds.append(1 / (time.thread_time() - began))
        events, frames = world.loop.steps - before, world.network.frames["sent"] - frames
    return [
        Line(f"{nodes} nodes: simulated seconds", speeds, "/s", at_least=at_least, beside=beside(events, seconds)),
        Line(f"{nodes} nodes: events a simulated second", [events / seconds], ""),
        Line(f"{nodes} nodes: frames a simulated second", [frames / seconds], ""),
    ]


def skipped() -> Line:
    """A task that sleeps for 30 days may cost as much as 20 idle minutes that are not skipped."""
    agent = Agent("sleeper")

    @agent.task("sleep")
    async def sleep(ctx: TaskContext) -> None:
        await ctx.sleep(30 * 86_400)

    def month() -> None:
        with World(seed=7, skip_idle=True) as world:
            node = world.spawn(3)[0].node
            node.add(agent)
            task = world.run(node.submit("sleep"))
            world.run(task.result())

    def minutes() -> None:
        with World(seed=7) as world:
            world.spawn(3)
            world.run_for(20 * 60)

    month()  # imports
    note = "the limit is the time of 20 idle minutes without skipping"
    return Line("3 nodes: a task sleeps for 30 days", [cpu(month)], "s", at_most=round(cpu(minutes), 2), note=note)


def grown() -> list[Line]:
    """Ten times as many nodes: time and memory may grow as much as the number of writes delivered, and no more."""
    small, large = (cost(nodes, GROWN_S) for nodes in GROWN)
    work = large.deliveries / small.deliveries
    what = f"{GROWN[1]} nodes instead of {GROWN[0]}"
    time_note = f"{small.cpu_s:.1f} s and {large.cpu_s:.1f} s for {GROWN_S} simulated seconds"
    memory_note = f"{small.memory_mb:.0f} MB and {large.memory_mb:.0f} MB"
    return [
        Line(f"{what}: growth of the time", [large.cpu_s / small.cpu_s], "x", at_most=work, note=time_note),
        Line(
            f"{what}: growth of the memory", [large.memory_mb / max(1.0, small.memory_mb)], "x", at_most=work,
            note=memory_note,
        ),
    ]  # fmt: skip


def large() -> list[Line]:
    """Worlds of many nodes, with their start."""
    lines = []
    for (nodes, seconds, writes, apart), at_most in LARGE.items():
        each = cost(nodes, seconds, writes, apart)
        what = f"{nodes} nodes, {writes} writes a second each{', apart' * apart}: start and {seconds} simulated seconds"
        lines.append(Line(what, [each.cpu_s], "s", at_most=at_most, note=f"{each.memory_mb:.0f} MB"))
    return lines


def main() -> None:
    """All of it."""
    logging.getLogger("gossamer").setLevel(logging.CRITICAL)
    lines = [*told(), hypothesised(5.0, 3), hypothesised(10.0, 5), skipped()]
    for nodes, (seconds, at_least) in SIZES.items():
        lines += written(nodes, seconds, at_least)
    lines += http_echo() + grown() + large()
    show("sim", lines, ["all by CPU time of one core; in the meshes without faults each node writes once a second"])


if __name__ == "__main__":
    main()
