"""Tests that a node reports a full disk, and recovers without a restart."""

from __future__ import annotations

from gossamer.mesh.base.errors import MeshError
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


@scenario(nodes=3, seeds=range(10))
def full_disk(world: World) -> None:
    """While its disk is full, a node's writes fail with an error and reach no peer. Afterwards it writes again."""
    world.run_until(everybody_sees_everybody, within=10.0)
    full, *others = world.nodes
    full.node.counter("n").increment()
    world.run(full.node.space("main").flush())
    refused = False
    with full.failing_disk():
        for _ in range(20):
            try:
                full.node.counter("n").increment()
                world.run(full.node.space("main").flush(), within=5.0)
            except MeshError:
                refused = True
            others[0].node.counter("n").increment()
            world.run_for(0.1)
        assert refused, "a full disk accepted writes"
    world.run_for(10.0)
    full.node.counter("n").increment()  # the disk has free space again
    world.run(full.node.space("main").flush(), within=5.0)
    world.run_until(converged, within=20.0)
    assert {node.node.counter("n").value for node in world.nodes} == {22}
