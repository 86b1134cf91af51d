"""Tests single faults of links, processes, clocks and disks, each with the behaviour that it should cause."""

from __future__ import annotations

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.core.config import NodeConfig
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.bounds import check_quiet
from gossamer.sim.checkers.winners import Winners
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from gossamer.transport.base import FRAME_BYTES_MAX
from gossamer.transport.config import DialerConfig
from gossamer.transport.lanes import LanesConfig
from tests import inside

DETOUR_WITHIN_S = 0.4  # a graft waits three round trips; without it repair would take half a second and more
NARROW = NodeConfig(
    dialer=DialerConfig(lanes=LanesConfig(window_bytes=FRAME_BYTES_MAX, outbound_bytes_max=FRAME_BYTES_MAX))
)


@scenario(nodes=4, seeds=range(10))
def detour(world: World) -> None:
    """A link fails, and neither end has noticed yet. A write takes another route in a fraction of a second."""
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(2.0)
    a, b, *_ = world.nodes
    a.node.counter("n").increment()
    world.run_until(converged)
    with world.partition([a], [b]):
        a.node.counter("n").increment()
        world.run_until(lambda: b.node.counter("n").value == 2, within=DETOUR_WITHIN_S)
    world.run_until(everybody_sees_everybody, within=10.0)


@scenario(nodes=4, seeds=range(10))
def freeze(world: World) -> None:
    """A process is paused for eight seconds. It is declared down, and is alive for all members once it resumes."""
    world.run_until(everybody_sees_everybody, within=10.0)
    frozen, *others = world.nodes
    frozen.pause(8.0)
    world.run_for(7.5)
    others[0].node.counter("n").increment()
    states = {member.state for other in others for member in other.node.members() if member.name == frozen.name}
    assert states == {"down"}, f"unexpected member states for a frozen node: {states}"
    world.run_until(everybody_sees_everybody, within=15.0)
    world.run_until(converged, within=10.0)


@scenario(nodes=4, seeds=range(10))
def hiccup(world: World) -> None:
    """Nodes pause for one or two seconds. They refute any suspicion, and stay members."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    for _ in range(4):
        node = rng.choice(world.nodes)
        pause = node.pause(0.9 + rng.random())
        world.run_for(4.0)
        pause.asked = False
    world.run_until(everybody_sees_everybody, within=5.0)


@scenario(nodes=3, seeds=range(3), config=NARROW)
def overload(world: World) -> None:
    """A node writes faster than its links can send. Its queues stay bounded, and all accepted writes arrive."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c = world.nodes
    with world.bandwidth(2_000_000):
        for number in range(40):
            try:
                a.node.register(f"r{number}").set("x" * 200_000)
            except MeshError:
                pass  # backpressure may refuse a write
            world.run_for(0.05)
        queued = max(inside.lanes(link).queued(lane) for link in a.inside.dialer.links.values() for lane in range(4))
        if queued > 2 * FRAME_BYTES_MAX:
            raise Violated(f"{queued} bytes are queued in a lane limited to {FRAME_BYTES_MAX}")
        b.node.counter("n").increment()
        world.run_until(converged, within=60.0)
    world.run_for(3.0)
    check_quiet(world)
    assert c.node.register("r39").value is not None


@scenario(nodes=3, seeds=range(10))
def clock_strobe(world: World) -> None:
    """Wall clocks jump between a day behind and years ahead. No write loses to one that its author had seen."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    winners = Winners()
    written = []
    for number in range(40):
        node = rng.choice(world.nodes)
        skew = node.skew(rng.choice((-86_400.0, -3.0, 3.0, 3e7, 9e8)))
        skew.asked = False
        register = node.node.register("r")
        saw = register.value
        value = f"{node.name} {number}"
        register.set(value)
        winners.wrote("r", value, saw)
        written.append(value)
        world.run_for(rng.random() * 0.05)
        for member in world.nodes:
            clock = member.node.space().clock
            if all(clock == other.node.space().clock for other in world.nodes):
                winners.demand("r", member.node.register("r").value, set(written))
    world.run_until(converged)
    check_values(world)
    for member in world.nodes:
        winners.demand("r", member.node.register("r").value, set(written))


@scenario(nodes=3, seeds=range(10))
def slow_disk(world: World) -> None:
    """A disk that takes a second for each commit delays the flushes of its own node only."""
    world.run_until(everybody_sees_everybody, within=10.0)
    slow, *others = world.nodes
    with slow.slow_disk(1.0):
        for _ in range(20):
            for member in world.nodes:
                member.node.counter("n").increment()
            world.run_for(0.05)
        for member in others:
            world.run(member.node.space().flush(), within=0.2)
        world.run_for(0.2)
        assert all(member.node.counter("n").value >= 40 for member in world.nodes)
        world.run(slow.node.space().flush(), within=60.0)
    world.run_until(converged, within=20.0)
    assert {member.node.counter("n").value for member in world.nodes} == {60}


@scenario(nodes=3, seeds=range(10))
def torn_journal(world: World) -> None:
    """The power fails during a commit. Flushed writes survive, and no peer has a write that its author has lost."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a = world.nodes[0]
    for number in range(6):
        a.node.counter("n").increment()
        world.run(a.node.space().flush())
        promised = a.node.counter("n").value
        with a.slow_disk(0.05) as slow:
            slow.asked = False
            for _ in range(10):
                a.node.counter("n").increment()
            world.run_for(0.005)
            a.crash(disk=("lost", "torn")[number % 2])
        world.run_for(1.0)
        a.restart()
        assert a.node.counter("n").value >= promised
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_until(converged, within=20.0)
    if any(member.node.counter("n").value < promised for member in world.nodes):
        raise Violated(f"{promised} were flushed, got {[member.node.counter('n').value for member in world.nodes]}")
