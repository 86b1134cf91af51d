"""Tests a node that keeps its key but loses a part of its history, through a wiped, restored or faulty disk."""

from __future__ import annotations

from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests import inside


@scenario(nodes=3, seeds=range(10))
def lost_disk(world: World) -> None:
    """A node that has lost its disk but not its key gets its writes back from peers. None is counted twice."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, _ = world.nodes
    for _ in range(20):
        a.node.counter("n").increment()
        b.node.counter("n").increment()
    world.run_until(converged)
    key = a.node.id
    a.crash(disk="wiped")
    world.run_for(3.0)
    a.restart()
    assert a.node.id == key
    a.node.counter("n").increment()
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged)
    assert {node.node.counter("n").value for node in world.nodes} == {41}


@scenario(nodes=3, seeds=range(10))
def restored_backup(world: World) -> None:
    """A disk is restored from a backup. Every write counts once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c = world.nodes
    for _ in range(5):
        a.node.counter("n").increment()
    world.run(a.node.space("main").flush())
    backup = a.machine.disk.copy()
    for _ in range(5):
        a.node.counter("n").increment()
    world.run_until(converged)
    a.crash()
    a.machine.disk.restore(backup)
    a.restart()
    assert a.node.counter("n").value == 5
    a.node.counter("n").increment(100)  # before it learns that its log is behind
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged)
    a.node.counter("n").increment(1000)
    world.run_until(converged)
    values = {node.node.counter("n").value for node in (a, b, c)}
    assert values == {1110}, f"counted {values}"


@scenario(nodes=4, seeds=range(10))
def apart_backup(world: World) -> None:
    """A node is restored from a backup, and writes while it is cut off. The writes of both histories count once,
    and no node records a fork."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, *others = world.nodes
    rng = world.seed.stream("story")
    a.node.counter("n").increment()
    world.run_until(converged)
    backup = a.machine.disk.copy()
    total = 1
    for _ in range(rng.randint(1, 8)):
        a.node.counter("n").increment()
        total += 1
        world.run_for(0.1)
    world.run_until(converged)
    a.crash()
    a.machine.disk.restore(backup)
    apart = rng.randint(1, 8)
    with world.partition([a], others):
        a.restart()
        for _ in range(apart):
            a.node.counter("n").increment(100)
            world.run(a.node.space("main").flush())
            world.run_for(0.05)
        world.run_for(rng.random() * 3)
    busy = rng.random() < 0.5
    for _ in range(40):
        if busy:  # it continues to write while it reconnects
            a.node.counter("n").increment(10_000)
        world.run_for(0.1)
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged, within=20.0)
    assert not any(inside.replicas(node.inside.spaces)["main"].state.forks.starts for node in world.nodes)
    assert a.node.counter("n").value == total + 100 * apart + (400_000 if busy else 0)
    assert not a.node.space("main").rejected_writes()


@scenario(nodes=3, seeds=range(10))
def own_rot(world: World) -> None:
    """The only copies of a node's frames are corrupted. It loses nothing while it runs. After a restart it returns
    the writes that it cannot apply as rejected."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, *others = world.nodes
    restarts = world.seed.stream("story").random() < 0.5
    a.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([a], others):
        world.run_for(6.0)  # until the links have timed out, so that no frame survives in their buffers
        for _ in range(20):
            a.node.counter("n").increment()
            world.run_for(0.05)
        world.run(a.node.space("main").flush())
        rotten = a.rot(6, spare=lambda table, key: table != "frames")  # the frames among six random records
        if restarts:
            a.crash()
            a.restart()
            world.run_for(1.0)
            missing = 21 - a.node.counter("n").value
            lost = len(a.node.space("main").rejected_writes())
    world.run_until(everybody_sees_everybody, within=20.0)
    for node in others:
        node.node.counter("n").increment(100)
    world.run_until(converged, within=30.0)
    if not restarts:
        assert {node.node.counter("n").value for node in world.nodes} == {221}
        return
    gone = 221 - a.node.counter("n").value
    assert gone <= missing and len(a.node.space("main").rejected_writes()) <= lost
    assert gone - len(a.node.space("main").rejected_writes()) <= rotten, (
        "an unreported loss must come from a corrupt record"
    )


@scenario(nodes=3, seeds=range(10))
def lying_disk(world: World) -> None:
    """A disk loses commits that it has confirmed. Peers restore what they saw, and no write counts twice."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a = world.nodes[0]
    a.node.counter("n").increment(1)
    world.run_until(converged)
    with a.lying_disk():
        for _ in range(10):
            a.node.counter("n").increment(1)
            world.run_for(0.05)
        world.run_until(converged)
        a.crash()
    a.restart()
    a.node.counter("n").increment(100)
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged)
    a.node.counter("n").increment(1000)
    world.run_until(converged)
    values = {node.node.counter("n").value for node in world.nodes}
    assert values == {1111}, f"counted {values}"  # as after a restored backup
