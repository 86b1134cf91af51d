"""Tests the simplest partition: both sides write, and then it heals."""

from gossamer.sim.checkers.rounds import demand_rounds
from gossamer.sim.convergence import check_clocks, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


@scenario(nodes=5, seeds=range(20))
def split(world: World) -> None:
    """Increments on both sides of a 3|2 partition add up after it heals."""
    world.run_until(everybody_sees_everybody, within=10.0)
    left = world.nodes[:3]
    right = world.nodes[3:]
    with world.partition(left, right):
        for node in (left[0], right[0]):
            node.node.counter("n").increment()
            node.node.set("s").add(node.name)
        world.run_for(30.0)
        assert not converged(world)  # the partition had an effect
        check_clocks(world)
    demand_rounds(world, 1, links_within=10.0)
    for node in world.nodes:
        assert node.node.counter("n").value == 2
        assert sorted(node.node.set("s")) == [left[0].name, right[0].name]
