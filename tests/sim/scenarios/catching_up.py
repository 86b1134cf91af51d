"""Tests nodes that join or return after the others have written, and may have compacted their logs."""

from __future__ import annotations

from gossamer.mesh.base.errors import NotConfirmed
from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_quiet
from gossamer.sim.checkers.stability import check_floors
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.scenarios.restarts import check_converged
from gossamer.sim.world import World
from tests import inside

COMPACTING = NodeConfig(state=StateConfig(fold_frames=8, fold_bytes=2048, durable_every_s=0.5))


@scenario(nodes=3, seeds=range(10), config=COMPACTING)
def late_joiner(world: World) -> None:
    """A node that joins after a compaction gets a snapshot, and joins it with its own writes without loss."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c = world.nodes
    for number in range(30):
        for member in (a, b, c):
            member.node.counter("n").increment()
            member.node.set("s").add(f"{member.name}-{number % 10}")
            member.node.set("s").discard(f"{member.name}-{(number + 5) % 10}")
        world.run_for(0.2)
    world.run_for(5.0)
    assert any(log.floor.seq for log in inside.replicas(a.inside.spaces)["main"].logs.values()), "nothing was compacted"
    shown = set(a.node.set("s"))
    (d,) = world.spawn(1, config=COMPACTING)
    d.node.counter("n").increment()
    d.node.set("s").add("d")
    check_converged(world, 91)
    assert set(d.node.set("s")) == shown | {"d"}


@scenario(nodes=4, seeds=range(10), config=COMPACTING)
def long_offline_writer(world: World) -> None:
    """A node is cut off for two minutes while all write. Its peers keep the logs that it may need, and both sides
    converge soon afterwards."""
    world.run_until(everybody_sees_everybody, within=10.0)
    away, *others = world.nodes
    total = 0
    for member in world.nodes:
        for _ in range(10):
            member.node.counter("n").increment()
            world.run_for(0.05)
            total += 1
    world.run_for(5.0)
    with world.partition([away], others):
        for number in range(60):
            for member in world.nodes:
                member.node.counter("n").increment()
                member.node.register("r").set(f"{member.name} {number}")
                total += 1
            world.run_for(2.0)
        check_floors(world)
    check_converged(world, total)
    world.run_for(10.0)
    check_floors(world)


@scenario(nodes=9, seeds=range(5))
def thundering_heal(world: World) -> None:
    """Nine isolated nodes write, and then reconnect at the same moment. They converge without a storm of messages."""
    world.run_until(everybody_sees_everybody, within=10.0)
    partitions = [world.partition([member]) for member in world.nodes[:-1]]
    for _ in range(20):
        for member in world.nodes:
            member.node.counter("n").increment()
            member.node.map("m")[member.name] = world.now
        world.run_for(1.0)
    sent = world.network.frames["sent"]
    for partition in partitions:
        partition.remove()
    check_converged(world, 180, within=20.0)
    world.run_for(3.0)
    check_quiet(world)
    assert world.network.frames["sent"] - sent < 20_000, "a storm"


@scenario(nodes=3, seeds=range(10), config=COMPACTING)
def folded_backup(world: World) -> None:
    """A node is restored from a backup that predates its peers' logs. The snapshot that it joins counts nothing twice,
    and revives no removed element."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c = world.nodes

    def write(rounds: int) -> None:
        for number in range(rounds):
            for member in (b, c):
                member.node.counter("n").increment()
                member.node.set("s").add(f"{member.name}-{number % 4}")
                member.node.set("s").discard(f"{member.name}-{(number + 2) % 4}")
            world.run_for(0.2)

    write(15)
    world.run_until(converged)
    backup = a.machine.disk.copy()
    write(30)
    world.run_for(5.0)
    assert any(log.floor.seq > 20 for log in inside.replicas(b.inside.spaces)["main"].logs.values()), (
        "nothing compacted"
    )
    a.crash()
    a.machine.disk.restore(backup)
    a.restart()
    assert a.node.counter("n").value == 30
    a.node.set("s").add("a")
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_until(converged, within=20.0)
    check_values(world)
    assert {member.node.counter("n").value for member in world.nodes} == {90}
    assert set(a.node.set("s")) == set(b.node.set("s")) >= {"a"}


@scenario(nodes=5, seeds=range(10), config=COMPACTING)
def newcomer_in_a_split(world: World) -> None:
    """In a minority partition one node restarts and a new one joins. Neither compacts what the majority lacks, although
    the newcomer has never met it."""
    world.run_until(everybody_sees_everybody, within=10.0)
    old, *others = world.nodes
    for member in world.nodes:
        member.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([old.name, "n6"], [member.name for member in others]):
        world.run_for(1.0)
        old.crash("drawn")
        old.restart()
        (new,) = world.spawn(1, config=COMPACTING)
        for _ in range(20):
            old.node.counter("n").increment()
            new.node.counter("n").increment()
            world.run_for(0.2)
        check_floors(world)
        try:
            world.run(new.node.space("main").confirm("quorum", 2.0))
        except NotConfirmed:
            pass
        else:
            raise Violated("two of six nodes were accepted as a quorum")
    check_converged(world, 45)
