"""Many nodes that write at the same moments, as a schedule makes them do. Their frames are gathered and bundled."""

from __future__ import annotations

from sim.base.verdict import Violated
from sim.checkers.bounds import check_quiet
from sim.convergence import check_values, converged
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

NODES = 38  # more than 32 also while some are away


@scenario(nodes=NODES, seeds=range(2))
def bursts(world: World) -> None:
    """38 nodes write at once, again and again. In the middle of a burst some are cut off, and the one that bundles
    their changes loses its power: nothing that was on a disk is lost, and all agree."""
    world.run_until(everybody_sees_everybody, within=30.0)
    rng = world.seed.stream("story")
    written: list[str] = []

    def burst(seconds: float) -> None:
        writers = [each for each in world.nodes if each.alive]
        for each in writers:
            written.append(f"{each.name}-{len(written)}")
            each.node.list("all").append(written[-1])
        for each in writers:
            world.run_in(each, each.node.space("main").flush())
        world.run_for(seconds)

    burst(0.5)
    burst(rng.uniform(0.0, 0.12))
    with min(world.nodes, key=lambda each: str(each.node.id)).crash():
        burst(rng.uniform(0.0, 0.02))
        with world.partition(rng.sample(world.nodes, rng.choice((3, NODES // 2)))), world.loss(0.02):
            burst(rng.uniform(0.5, 5.0))
    world.run_until(everybody_sees_everybody, within=40.0)
    burst(1.0)
    world.run_until(converged, within=40.0)
    check_values(world)
    if sorted(held := world.nodes[0].node.list("all").value) != sorted(written):
        raise Violated(f"{len(written)} were written, {len(held)} are there")
    world.run_for(10.0)
    check_quiet(world)
