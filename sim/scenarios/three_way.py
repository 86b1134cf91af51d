"""Tests unusual partitions: into three parts, from the start, in one direction, and flapping."""

from gossamer.sim.convergence import check_clocks, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


@scenario(nodes=6, seeds=range(10))
def three_way_heal(world: World) -> None:
    """Three partitions of two nodes are reconnected one after another, and converge."""
    world.run_until(everybody_sees_everybody, within=10.0)
    islands = [world.nodes[:2], world.nodes[2:4], world.nodes[4:]]
    ab = world.partition(islands[0], islands[1])
    bc = world.partition(islands[1], islands[2])
    ac = world.partition(islands[0], islands[2])
    for node in world.nodes:
        node.node.counter("n").increment()
        node.node.set("s").add(node.name)
    world.run_for(20.0)
    check_clocks(world)
    for partition in (bc, ac, ab):
        assert converged(world) == (partition is ab)  # with two partitions gone, the third island relays
        partition.remove()
        world.run_for(5.0)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=10.0)
    assert {node.node.counter("n").value for node in world.nodes} == {6}


@scenario(nodes=0, seeds=range(10))
def birth_split(world: World) -> None:
    """Nodes that start in different partitions find each other when the network heals."""
    left = world.spawn(2)
    first = left[0]
    with world.partition(["n1", "n2"], ["n3", "n4", "n5"]):
        right = world.spawn(3)
        first.node.counter("n").increment()
        right[0].node.counter("n").increment()
        world.run_for(15.0)
        assert not converged(world)
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=10.0)
    assert first.node.counter("n").value == 2


@scenario(nodes=3, seeds=range(10))
def one_way(world: World) -> None:
    """A link works in one direction only. Writes still travel both ways, through a third node."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, _ = world.nodes
    with world.one_way(a, b):
        world.run_for(20.0)
        a.node.counter("n").increment()
        b.node.counter("n").increment()
        world.run_until(converged, within=20.0)
    world.run_until(everybody_sees_everybody, within=20.0)


@scenario(nodes=4, seeds=range(10))
def flapping_link(world: World) -> None:
    """A link fails about once a second. No write is lost, and no node stays marked as down."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, *_ = world.nodes
    rng = world.seed.stream("story")
    for _ in range(15):
        with world.partition([a], [b]) as partition:
            partition.asked = False  # it may be too short to have an effect
            a.node.counter("n").increment()
            world.run_for(rng.random())
        b.node.counter("n").increment()
        world.run_for(rng.random())
    world.run_until(everybody_sees_everybody, within=15.0)
    world.run_until(converged, within=10.0)
    assert a.node.counter("n").value == 30
