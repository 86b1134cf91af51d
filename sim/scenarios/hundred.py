"""A hundred nodes for a few minutes: what it costs them grows with what is said, not with how long they stand there."""

from __future__ import annotations

from sim.base.verdict import Violated
from sim.checkers.bounds import check_quiet
from sim.checkers.overlay import connected
from sim.convergence import check_values, converged
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

NODES, WRITERS, WRITES = 100, 20, 100
LINKS_MAX = 16  # of a node, at any size above a dozen members
IDLE_PER_LINK_S = 4.0  # messages a second on a link where nobody writes: probes, shuffles, comparisons
PER_WRITE = (
    8.0  # messages a write and node, quiet ones taken off (measured: 5.5, news of the cut and the fall included)
)
HELD_MAX = 2  # entries of any table of the protocol, for each member there is (measured: 0.2)


def _links(world: World) -> int:
    return sum(len(each.inside.dialer.links) for each in world.nodes) // 2


def _fields(core: object) -> dict[str, object]:
    return {name: getattr(core, name) for name in (*getattr(core, "__slots__", ()), *getattr(core, "__dict__", ()))}


def _held(node: SimNode) -> dict[str, int]:
    """Entries in each table of a node's protocol cores, two levels deep."""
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
    """A hundred nodes write for two minutes, one cut off meanwhile and one restarted: few links each, as many messages
    as the writes are worth, tables that stop growing, and one state."""
    world.run_until(everybody_sees_everybody, within=30.0)
    world.run_for(80.0)  # links that were opened for a message at the start close after an idle minute
    world.run_until(connected, within=20.0)
    if (most := max(len(each.inside.dialer.links) for each in world.nodes)) > LINKS_MAX:
        raise Violated(f"a node holds {most} links")
    idle = _sent(world, 20.0) / 20.0
    if idle > 2 * IDLE_PER_LINK_S * _links(world):
        raise Violated(f"{idle:.0f} messages a second on {_links(world)} links where nobody writes")
    rng = world.seed.stream("story")
    writers = rng.sample(world.nodes, WRITERS)
    away, fallen = rng.sample([each for each in world.nodes if each not in writers], 2)
    sent, began = world.network.frames["sent"], world.now
    with world.partition([away]):
        fallen.crash("drawn")
        for number in range(WRITES):
            writers[number % WRITERS].node.counter("n").increment()
            world.run_for(0.6)
    fallen.restart()
    world.run_until(everybody_sees_everybody, within=40.0)
    world.run_until(converged, within=40.0)
    check_values(world)
    said = world.network.frames["sent"] - sent - 1.25 * idle * (world.now - began)
    if said > PER_WRITE * NODES * WRITES:
        raise Violated(f"{said:.0f} messages for {WRITES} writes to {NODES} nodes")
    world.run_for(20.0)
    check_quiet(world)
    for each in world.nodes:
        grown = {what: count for what, count in _held(each).items() if count > HELD_MAX * NODES}
        if grown:
            raise Violated(f"{each.name} holds {grown}, {NODES} members")
    assert {each.node.counter("n").value for each in world.nodes} == {WRITES}
    world.found(f"{idle:.0f} messages a second in silence, {said / WRITES / NODES:.1f} a write and node")
