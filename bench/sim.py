"""The simulator's speed in simulated seconds per CPU second, under faults and in meshes of several sizes.

The references are a bare heap and stock asyncio, each with the same number of timers. The rest of the time is the
mesh's own code. The clock is the thread's: once a scenario has set a timer on CPU time (``step_timeout``), Linux
advances the clock of the process in steps of several milliseconds.
"""

import asyncio
import heapq
import logging
import time
from collections.abc import Callable
from random import Random

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from bench.growth import cost
from bench.sim_http import http_echo
from bench.sim_restart import restarts
from bench.table import Line, show
from gossamer import Agent, TaskContext
from gossamer.sim import World, converged
from gossamer.sim.base.plan import Planned
from gossamer.sim.chaos.nemesis import Nemesis
from gossamer.sim.chaos.strategies import schedules
from gossamer.sim.clients.workload import Workload
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.scenario import find

SCENARIO = "chaos"
SEEDS = range(1, 17)
NAMES = [f"n{number}" for number in range(1, 6)]
EXAMPLES = 100
GROWN = (10, 100)  # nodes: a usual size, and ten times that
GROWN_S = 10  # simulated seconds
# Targets in seconds, by nodes, simulated seconds, writes per node and second, and whether the writes are spread out.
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
    """Run ``events`` timers on asyncio's own loop. Each sets the next one, without a delay."""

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
    """Return the speeds of the references for the same number of empty events."""
    return {
        "bare heap": seconds / cpu(lambda: bare_heap(events)),
        "asyncio's timers": seconds / cpu(lambda: stock_asyncio(events)),
    }


def under_faults() -> list[Line]:
    """Measure the scenario with each seed."""
    scenario = find(SCENARIO)
    scenario.run(0)  # imports, and the key of the mesh's secret
    rounds = []
    speeds = []
    seconds = 0.0
    events = 0.0
    for seed in SEEDS:
        began = time.thread_time()
        outcome = scenario.run(seed)
        took = time.thread_time() - began
        rounds.append(1 / took)
        speeds.append(outcome.seconds / took)
        seconds += outcome.seconds
        events += outcome.stats["steps"]
    return [
        Line(f"{SCENARIO}: seeds", rounds, "/s", at_least=4.0),
        Line(f"{SCENARIO}: simulated seconds", speeds, "/s", beside=beside(int(events), seconds)),
        Line(f"{SCENARIO}: events a simulated second", [events / seconds], ""),
    ]


def hypothesised(seconds: float, faults_max: int) -> Line:
    """Time 100 examples from Hypothesis. Five nodes write under faults, and must then converge."""

    @settings(
        max_examples=EXAMPLES, deadline=None, derandomize=True, database=None, suppress_health_check=list(HealthCheck)
    )
    @given(seed=st.integers(0, 1000), faults=schedules(NAMES, seconds, faults_max=faults_max))
    def scenario(seed: int, faults: list[Planned]) -> None:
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
    return Line(what, [cpu(scenario)], "s", at_most=25.0)


def written(nodes: int, seconds: int, at_least: float | None = None) -> list[Line]:
    """Measure ``nodes`` that each write once a second, without faults."""
    with World(seed=7) as world:
        world.spawn(nodes)
        world.run_for(3.0)
        before = world.loop.steps
        frames_before = world.network.frames["sent"]
        speeds = []
        for _ in range(seconds):
            began = time.thread_time()
            for member in world.nodes:
                member.node.counter("n").increment()
            world.run_for(1.0)
            speeds.append(1 / (time.thread_time() - began))
        events = world.loop.steps - before
        frames = world.network.frames["sent"] - frames_before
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
    """Measure worlds of many nodes, including their start."""
    lines = []
    for (nodes, seconds, writes, apart), at_most in LARGE.items():
        used = cost(nodes, seconds, writes, apart)
        what = f"{nodes} nodes, {writes} writes a second each{', apart' * apart}: start and {seconds} simulated seconds"
        lines.append(Line(what, [used.cpu_s], "s", at_most=at_most, note=f"{used.memory_mb:.0f} MB"))
    return lines


def main() -> None:
    """Measure and print all figures."""
    logging.getLogger("gossamer").setLevel(logging.CRITICAL)
    lines = [*under_faults(), hypothesised(5.0, 3), hypothesised(10.0, 5), skipped()]
    for nodes, (seconds, at_least) in SIZES.items():
        lines += written(nodes, seconds, at_least)
    lines += http_echo() + restarts() + grown() + large()
    show("sim", lines, ["all by CPU time of one core; in the meshes without faults each node writes once a second"])


if __name__ == "__main__":
    main()
