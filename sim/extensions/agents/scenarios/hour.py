"""An hour of calls by capability while something is wrong most of the time: nearly none may fail."""

from __future__ import annotations

import asyncio
from collections import Counter

from mesh import MeshError
from sim.base.verdict import Violated
from sim.extensions.agents.scenarios.agents import worker
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

HOUR_S, CALL_EVERY_S, CALLERS = 3600.0, 0.5, 2
FAILED_MAX = 0.001  # of all calls


@scenario(nodes=6, program=worker, seeds=range(1))
def hour(world: World) -> None:
    """Nodes die, hang and return, cables are cut and networks lose packets for an hour: of the calls that may be
    repeated, at most one in a thousand fails."""
    world.run_until(everybody_sees_everybody, within=10.0)
    client, *workers = world.nodes
    rng, outcomes, is_over = world.seed.stream("story"), Counter[str](), False

    async def call(number: int) -> None:
        while not is_over:
            number += 1
            try:
                outcomes["answered"] += await client.node.call("double", number, timeout=30.0) == 2 * number
            except MeshError as failed:
                outcomes[type(failed).__name__] += 1
            await asyncio.sleep(CALL_EVERY_S)

    def trouble(hit: SimNode, others: list[SimNode]) -> None:
        length = 2.0 + 18.0 * rng.random()
        kind = rng.choice(("crash", "pause", "cut", "loss", "latency"))
        match kind:
            case "crash":
                hit.crash("drawn")
                world.run_for(length)
                hit.restart()
            case "pause":
                hit.pause(length)
                world.run_for(length)
            case "cut":
                with world.partition([hit, others[0]], [client, *others[1:]]):
                    world.run_for(length)
            case "loss":
                with world.loss(0.1):
                    world.run_for(length)
            case "latency":
                with world.latency(0.2):
                    world.run_for(length)

    for each in range(CALLERS):
        world.start_in(client, call(each * 1_000_000))
    until = world.now + HOUR_S
    while world.now < until:
        world.run_for(10.0 * rng.random())
        hit, *others = rng.sample(workers, len(workers))
        trouble(hit, others)
    is_over = True
    world.run_for(35.0)
    calls = outcomes.total()
    failed = calls - outcomes["answered"]
    if failed > FAILED_MAX * calls:
        raise Violated(f"{failed} of {calls} calls failed: {dict(outcomes)}")
    world.found(f"{failed} of {calls} calls failed")
