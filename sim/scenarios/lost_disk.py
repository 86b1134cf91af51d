"""Disks that are gone, or older than they say: a key that lives on with another past."""

from __future__ import annotations

from sim.convergence import converged
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World


@scenario(nodes=3, seeds=range(10))
def lost_disk(world: World) -> None:
    """A node that lost its disk and kept its key gets its own writes back from others, and counts on, once each."""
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
    assert {each.node.counter("n").value for each in world.nodes} == {41}


@scenario(nodes=3, seeds=range(10))
def restored_backup(world: World) -> None:
    """A disk put back to an older day: nothing is counted twice, no sequence used twice, later writes are kept."""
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
    a.node.counter("n").increment(100)  # written before anybody could tell it what it has forgotten
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged)
    a.node.counter("n").increment(1000)
    world.run_until(converged)
    values = {each.node.counter("n").value for each in (a, b, c)}
    # The 100 was written under a sequence that others had seen used: it is taken back before it is on disk, or handed
    # back when it was; or it was written in a new log already.
    assert values in ({1110}, {1010}), f"counted {values}"


@scenario(nodes=4, seeds=range(10))
def apart_backup(world: World) -> None:
    """A backup that is put back and written to where nobody can be reached: the others' history stays, what was written
    apart is handed back, and nobody calls it a forgery."""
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
        if busy:  # it goes on writing while it meets the others
            a.node.counter("n").increment(10_000)
        world.run_for(0.1)
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged, within=20.0)
    lost = sum(each.fields["amount"] for each in a.node.space("main").rejected_writes())
    here = a.node.counter("n").value
    assert not any(each.inside.spaces._replicas["main"].state.forks for each in world.nodes)
    taken_back = total + 100 * apart + (400_000 if busy else 0) - here - lost
    assert lost >= 100 * apart, f"handed back {lost}"
    assert taken_back >= 0 and taken_back % 10_000 == 0, f"{here} here, {lost} handed back"


@scenario(nodes=3, seeds=range(10))
def own_rot(world: World) -> None:
    """Own records rot before anybody else has them: a running node loses nothing, a restarted one says what."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, *others = world.nodes
    restarts = world.seed.stream("story").random() < 0.5
    a.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([a], others):
        world.run_for(6.0)  # the links are given up: nothing waits in them for the heal
        for _ in range(20):
            a.node.counter("n").increment()
            world.run_for(0.05)
        world.run(a.node.space("main").flush())
        a.rot(6, spare=lambda table, key: table != "frames")
        if restarts:
            a.crash()
            a.restart()
            world.run_for(1.0)
            missing = 21 - a.node.counter("n").value
            lost = len(a.node.space("main").rejected_writes())
    world.run_until(everybody_sees_everybody, within=20.0)
    for each in others:
        each.node.counter("n").increment(100)
    world.run_until(converged, within=30.0)
    if not restarts:
        assert {each.node.counter("n").value for each in world.nodes} == {221}
        return
    gone = 221 - a.node.counter("n").value
    assert gone <= missing and len(a.node.space("main").rejected_writes()) <= lost
    assert gone - len(a.node.space("main").rejected_writes()) <= 6, (
        "what is neither here nor handed back was in a rotten record"
    )


@scenario(nodes=3, seeds=range(10))
def lying_disk(world: World) -> None:
    """A disk that says durable and forgets: what others had seen comes back, and no sequence stands for two writes."""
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
    values = {each.node.counter("n").value for each in world.nodes}
    assert values in ({1111}, {1011}, {1001}), f"counted {values}"  # as after a restored backup
