"""Tests power failures at the named crash points, which a failure at a random time would seldom hit."""

from __future__ import annotations

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.chaos.crash_points import POINTS, arm
from gossamer.sim.checkers.bounds import quiet
from gossamer.sim.clients.workload import Workload
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

ROUNDS = 12


@scenario(
    nodes=3, seeds=range(10), config=NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.3))
)
def crash_points(world: World) -> None:
    """The power fails before a commit, during a compaction, or during a snapshot. No acknowledged write is lost."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    workload = Workload(world, writes_per_s=12.0)
    workload.start()
    fired = 0
    for _ in range(ROUNDS):
        node = rng.choice(world.nodes)
        point = arm(world, node, rng.choice(sorted(POINTS)), 0.5)
        world.run_for(1.5)
        fired += point.fired
        point.remove()
        if not node.alive:
            world.run_for(rng.random())
            node.restart()
    workload.stop()
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=20.0)
    check_values(world)
    world.run_for(2.0)
    workload.losses.take_back()
    world.run_until(quiet, within=20.0)
    workload.check_end()
    assert fired, "no crash point was reached"
