"""Tests discovery on networks that block some of its mechanisms."""

from __future__ import annotations

from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

MULTICAST_WITHIN_S = 2.0
MDNS_WITHIN_S = 5.0


def _meet(world: World, within: float) -> None:
    world.spawn(4)
    world.run_until(everybody_sees_everybody, within=within)
    (late,) = world.spawn(1)
    late.node.counter("n").increment()
    world.run_until(everybody_sees_everybody, within=within)
    world.run_until(converged)
    assert world.nodes[0].node.counter("n").value == 1


@scenario(seeds=range(10))
def mdns_alone(world: World) -> None:
    """With multicast discovery blocked, all nodes find each other through mDNS within seconds."""
    with world.block("scout"):
        _meet(world, MDNS_WITHIN_S)


@scenario(seeds=range(10))
def scout_alone(world: World) -> None:
    """With mDNS blocked, all nodes find each other through multicast discovery at once."""
    with world.block("mdns"):
        _meet(world, MULTICAST_WITHIN_S)
        world.run_for(3.0)  # until mDNS has tried to send, so that the block has an effect


@scenario(seeds=range(10))
def behind_firewalls(world: World) -> None:
    """Two desktops whose firewalls admit only mDNS cannot connect to each other, and meet through an open machine."""
    with world.firewall(["left", "right"]):
        left, right = world.spawn(names=["left", "right"])
        left.node.counter("n").increment()
        world.run_for(10.0)
        assert len(right.node.members()) == 1
        world.spawn(1)
        world.run_until(everybody_sees_everybody, within=MDNS_WITHIN_S)
        world.run_until(converged)
        assert right.node.counter("n").value == 1


@scenario(seeds=range(10))
def nobody_meets(world: World) -> None:
    """With mDNS and multicast discovery both blocked, each node stays alone. They form one mesh when the block ends."""
    with world.block("mdns"), world.block("scout"):
        for node in world.spawn(3):
            node.node.counter("n").increment()
        world.run_for(30.0)
        assert all(len(node.node.members()) == 1 for node in world.nodes)
    world.run_until(everybody_sees_everybody, within=15.0)
    world.run_until(converged, within=10.0)
    assert {node.node.counter("n").value for node in world.nodes} == {3}
