"""Tests the availability of agents over an hour in which some fault is active most of the time."""

from __future__ import annotations

import asyncio
from collections import Counter

from gossamer.mesh.base.errors import MeshError
from gossamer.sim.base.verdict import Violated
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.scenarios.agents import worker

HOUR_S = 3600.0
CALL_EVERY_S = 0.5
CALLERS = 2
FAILED_MAX = 0.001  # the fraction of calls that may fail


@scenario(nodes=6, program=worker, share=[worker.__module__], seeds=range(1))
def hour(world: World) -> None:
    """In an hour of crashes, pauses, partitions and packet loss, at most one idempotent call in a thousand fails."""
    world.run_until(everybody_sees_everybody, within=10.0)
    client, *workers = world.nodes
    rng = world.seed.stream("story")
    outcomes = Counter[str]()
    is_over = False

    async def call(number: int) -> None:
        while not is_over:
            number += 1
            try:
                answer = await client.node.call("double", number, timeout=30.0)
            except MeshError as failed:
                outcomes[type(failed).__name__] += 1
            else:
                if answer != 2 * number:
                    raise Violated(f"double({number}) returned {answer!r}")
                outcomes["answered"] += 1
            await asyncio.sleep(CALL_EVERY_S)

    def inject_fault(victim: SimNode, others: list[SimNode]) -> None:
        length = 2.0 + 18.0 * rng.random()
        kind = rng.choice(("crash", "pause", "cut", "loss", "latency"))
        match kind:
            case "crash":
                victim.crash("drawn")
                world.run_for(length)
                victim.restart()
            case "pause":
                victim.pause(length)
                world.run_for(length)
            case "cut":
                with world.partition([victim, others[0]], [client, *others[1:]]):
                    world.run_for(length)
            case "loss":
                with world.loss(0.1):
                    world.run_for(length)
            case "latency":
                with world.latency(0.2):
                    world.run_for(length)

    callers = [world.start_in(client, call(index * 1_000_000)) for index in range(CALLERS)]
    until = world.now + HOUR_S
    while world.now < until:
        world.run_for(10.0 * rng.random())
        victim, *others = rng.sample(workers, len(workers))
        inject_fault(victim, others)
    is_over = True
    world.run_until(lambda: all(caller.done() for caller in callers), within=35.0)
    for caller in callers:
        caller.result()
    calls = outcomes.total()
    failed = calls - outcomes["answered"]
    if failed > FAILED_MAX * calls:
        raise Violated(f"{failed} of {calls} calls failed: {dict(outcomes)}")
    world.found(f"{failed} of {calls} calls failed")
