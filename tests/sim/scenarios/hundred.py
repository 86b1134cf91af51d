"""Tests that links, traffic and memory stay bounded in a mesh of a hundred nodes."""

from __future__ import annotations

from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_quiet
from gossamer.sim.checkers.overlay import connected
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

NODES = 100
WRITERS = 20
WRITES = 100
LINKS_MAX = 16  # per node, at any size above a dozen members
IDLE_PER_LINK_S = 4.0  # messages a second on an idle link, for probes, shuffles and anti-entropy
PER_WRITE = 8.0  # messages per write and node, beyond idle traffic (measured: 5.5, with the news of the two faults)
HELD_MAX = 2  # entries per member in any table of the protocol (measured: 0.2)


def _links(world: World) -> int:
    return sum(len(node.inside.dialer.links) for node in world.nodes) // 2


def _fields(core: object) -> dict[str, object]:
    return {name: getattr(core, name) for name in (*getattr(core, "__slots__", ()), *getattr(core, "__dict__", ()))}


def _table_sizes(node: SimNode) -> dict[str, int]:
    """Return the size of each collection in the protocols of a node."""
    return {
        f"{name}.{field}": len(value)
        for name, core in _fields(node.inside.stack).items()
        for field, value in _fields(core).items()
        if isinstance(value, dict | set | list)
    }


def _sent(world: World, seconds: float) -> int:
    before = world.network.frames["sent"]
    world.run_for(seconds)
    return world.network.frames["sent"] - before


@scenario(nodes=NODES, seeds=range(1))
def hundred(world: World) -> None:
    """Twenty of a hundred nodes write, while one is cut off and one restarts. All converge, and links, messages and
    tables stay within their bounds."""
    world.run_until(everybody_sees_everybody, within=30.0)
    world.run_for(80.0)  # links that were opened for a message at the start close after an idle minute
    world.run_until(connected, within=20.0)
    most = max(len(node.inside.dialer.links) for node in world.nodes)
    if most > LINKS_MAX:
        raise Violated(f"a node holds {most} links")
    idle = _sent(world, 20.0) / 20.0
    if idle > 2 * IDLE_PER_LINK_S * _links(world):
        raise Violated(f"{idle:.0f} messages per second on {_links(world)} idle links")
    rng = world.seed.stream("story")
    writers = rng.sample(world.nodes, WRITERS)
    away, victim = rng.sample([node for node in world.nodes if node not in writers], 2)
    sent = world.network.frames["sent"]
    began = world.now
    with world.partition([away]):
        victim.crash("drawn")
        for number in range(WRITES):
            writers[number % WRITERS].node.counter("n").increment()
            world.run_for(0.6)
    victim.restart()
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=40.0)
    check_values(world)
    for_writes = world.network.frames["sent"] - sent - 1.25 * idle * (world.now - began)
    if for_writes > PER_WRITE * NODES * WRITES:
        raise Violated(f"{for_writes:.0f} messages for {WRITES} writes to {NODES} nodes")
    world.run_for(20.0)
    check_quiet(world)
    for node in world.nodes:
        grown = {what: count for what, count in _table_sizes(node).items() if count > HELD_MAX * NODES}
        if grown:
            raise Violated(f"{node.name} holds {grown}, {NODES} members")
    assert {node.node.counter("n").value for node in world.nodes} == {WRITES}
    world.found(f"{idle:.0f} messages a second in silence, {for_writes / WRITES / NODES:.1f} a write and node")
