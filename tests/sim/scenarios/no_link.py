"""Tests that members learn what is on each other's disks without a direct link, as confirming and compacting need."""

from __future__ import annotations

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.hyparview import HyParViewConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.sim.checkers.overlay import connected
from gossamer.sim.checkers.stability import check_floors
from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests import inside

COMPACTING = NodeConfig(state=StateConfig(fold_frames=40, fold_bytes=1 << 20, durable_every_s=0.5))
FEW_LINKS = HyParViewConfig(full_members_max=4, active_min=3, active_max=4, links_max=5)


def _floor(node: SimNode) -> int:
    """Return the number of operations that ``node`` has compacted."""
    logs = inside.replicas(node.inside.spaces)["main"].logs
    return sum(log.floor.seq for log in logs.values())


def _all_compacted(world: World) -> bool:
    return all(_floor(node) > 0 for node in world.nodes)


def _write_and_confirm(world: World, writers: list[SimNode], rounds: int) -> None:
    for number in range(rounds):
        for node in writers:
            node.node.counter("n").increment()
            if number % 10 == 5:
                world.run(node.node.space("main").confirm("quorum", timeout=5.0))
                world.run(node.node.space("main").confirm("all", timeout=5.0))
        world.run_for(0.1)
    check_floors(world)


@scenario(nodes=5, seeds=range(10), config=COMPACTING)
def missing_links(world: World) -> None:
    """Up to three pairs among five nodes lose their link. All nodes still confirm writes and compact their logs."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    hub, *others = rng.sample(world.nodes, 5)  # the hub keeps its links, so the mesh stays connected
    pairs = [(a, b) for at, a in enumerate(others) for b in others[at + 1 :]]
    partitions = [world.partition([a], [b]) for a, b in rng.sample(pairs, rng.randint(1, 3))]
    world.run_for(5.0)  # until every blocked link has timed out
    assert everybody_sees_everybody(world), "a node with a link must not be reported as down"
    _write_and_confirm(world, world.nodes, 40)
    world.run_until(_all_compacted, within=10.0)
    for partition in partitions:
        partition.remove()
    world.run_until(converged, within=10.0)
    assert hub.node.counter("n").value == 200
    check_floors(world)


@scenario(nodes=10, seeds=range(10), config=NodeConfig(state=COMPACTING.state, stack=StackConfig(hyparview=FEW_LINKS)))
def partial_views(world: World) -> None:
    """Ten members hold three or four symmetric links each. All nodes still confirm writes and compact their logs."""
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_for(5.0)
    world.run_until(connected, within=5.0)
    # Links that were opened for a message at the start close when they have been idle for a minute.
    world.run_until(lambda: all(len(node.inside.dialer.links) < 6 for node in world.nodes), within=120.0)
    _write_and_confirm(world, world.nodes[:3], 20)
    world.run_until(_all_compacted, within=20.0)
    world.run_until(converged, within=10.0)
    check_floors(world)
