"""Tests the bundling of frames, which begins when many nodes write at the same moment."""

from __future__ import annotations

from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_quiet
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

NODES = 38  # more than 32 also while some are away


@scenario(nodes=NODES, seeds=range(2))
def bursts(world: World) -> None:
    """38 nodes write in simultaneous bursts, during a partition and a crash of the node that bundles their changes.
    No flushed write is lost, and all converge."""
    world.run_until(everybody_sees_everybody, within=30.0)
    rng = world.seed.stream("story")
    written: list[str] = []

    def burst(seconds: float) -> None:
        writers = [node for node in world.nodes if node.alive]
        for node in writers:
            written.append(f"{node.name}-{len(written)}")
            node.node.list("all").append(written[-1])
        for node in writers:
            world.run_in(node, node.node.space("main").flush())
        world.run_for(seconds)

    burst(0.5)
    burst(rng.uniform(0.0, 0.12))
    with min(world.nodes, key=lambda node: str(node.node.id)).crash():
        burst(rng.uniform(0.0, 0.02))
        with world.partition(rng.sample(world.nodes, rng.choice((3, NODES // 2)))), world.loss(0.02):
            burst(rng.uniform(0.5, 5.0))
    world.run_until(everybody_sees_everybody, within=40.0)
    burst(1.0)
    world.run_until(converged, within=40.0)
    check_values(world)
    held = world.nodes[0].node.list("all").value
    if sorted(held) != sorted(written):
        raise Violated(f"{len(written)} were written, {len(held)} are present")
    world.run_for(10.0)
    check_quiet(world)
