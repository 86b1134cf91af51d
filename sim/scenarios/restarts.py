"""Tests that nodes catch up after restarts, late joins and long absences."""

from gossamer.sim.checkers.overlay import connected
from gossamer.sim.checkers.stability import check_floors
from gossamer.sim.convergence import check_values, converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World


def check_converged(world: World, total: int, within: float = 20.0) -> None:
    world.run_until(everybody_sees_everybody, within=within)
    world.run_until(converged, within=within)
    world.run_until(connected, within=within)
    check_values(world)
    check_floors(world)
    assert {member.node.counter("n").value for member in world.nodes} == {total}


def _restart_each(world: World, order: list[int]) -> None:
    total = 0
    for number in order:
        node = world.nodes[number]
        node.crash()
        for member in world.nodes:
            if member.alive:
                member.node.counter("n").increment()
                total += 1
        world.run_for(2.0)
        node.restart()  # no further write follows, so only anti-entropy can bring it up to date
        world.run_until(converged, within=10.0)
        world.run_until(everybody_sees_everybody, within=10.0)
    check_converged(world, total)


@scenario(nodes=4, seeds=range(10))
def rolling_restart(world: World) -> None:
    """Each node crashes once while the others write, and catches up after its restart."""
    world.run_until(everybody_sees_everybody, within=10.0)
    _restart_each(world, [0, 1, 2, 3])


@scenario(nodes=4, seeds=range(10))
def reverse_restart(world: World) -> None:
    """All nodes crash one by one, and restart in the reverse order. Each ends with all writes."""
    world.run_until(everybody_sees_everybody, within=10.0)
    for node in world.nodes:
        for member in world.nodes:
            if member.alive:
                member.node.counter("n").increment()
                world.run(member.node.space().flush())
        world.run_for(1.0)
        node.crash()
    for node in reversed(world.nodes):
        node.restart()
        node.node.counter("n").increment()
        world.run_for(0.5)
    check_converged(world, 4 + 3 + 2 + 1 + 4)


@scenario(nodes=4, seeds=range(10))
def churn(world: World) -> None:
    """Every two seconds a node leaves, crashes or joins. In the end all converge, and the overlay is connected."""
    rng = world.seed.stream("story")
    world.run_until(everybody_sees_everybody, within=10.0)
    total = 0
    for _ in range(8):
        live = [member for member in world.nodes if member.answers]
        node = rng.choice(live)
        node.node.counter("n").increment()
        total += 1
        world.run(node.node.space().confirm("one", 10.0))  # so that it outlives its author
        draw = rng.random()
        if draw < 0.4 or len(live) <= 3:
            world.spawn(1)
        elif draw < 0.7:
            node.crash()
        else:
            node.stop()
        world.run_for(2.0)
    for member in world.nodes:
        if not member.alive:
            member.restart()
    check_converged(world, total)
