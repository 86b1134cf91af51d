"""Tests latency and the number of messages when nothing fails."""

from __future__ import annotations

from gossamer.sim.clients.workload import Workload
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

LATENCY_S = 0.05
STABLE_WITHIN_S = 0.6  # measured: a median of at most 0.14, and a maximum of 0.35
MESSAGES = 0.45  # the allowed share of the checker's limit; measured: at most 0.36


@scenario(nodes=6, seeds=range(10))
def calm(world: World) -> None:
    """Six distant nodes each write ten times a second. Every acknowledged write is on all nodes within 0.6 s."""
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(1.0)
    workload = Workload(world, writes_per_s=10.0, look_every_s=0.02)
    with world.latency(LATENCY_S):
        workload.start()
        world.run_for(8.0)
        workload.stop()
        world.run_until(converged, within=15.0)
    workload.losses.take_back()
    world.run_for(0.1)
    delivered = workload.check_end(messages=MESSAGES)
    delivered.demand(STABLE_WITHIN_S)
    world.found(f"{delivered.latencies()}")
