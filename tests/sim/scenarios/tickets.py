"""Tests that the rights of a bounded counter are never spent twice, and never lost."""

from __future__ import annotations

from gossamer.crdt import BoundExceeded
from gossamer.sim.base.verdict import Violated
from gossamer.sim.checkers.escrow import check_rights
from gossamer.sim.checkers.rounds import demand_rounds
from gossamer.sim.convergence import check_values, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

TICKETS = 60
ROUNDS = 40


@scenario(nodes=4, seeds=range(10))
def tickets(world: World) -> None:
    """Four box offices sell and transfer sixty tickets during a partition and a crash. Each is sold exactly once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    rng = world.seed.stream("story")
    sold = 0
    world.nodes[0].node.bounded_counter("left").increment(TICKETS)
    world.run(world.nodes[0].node.space().confirm("all", 10.0))

    def sell(rounds: int) -> int:
        done = 0
        for _ in range(rounds):
            office = rng.choice([node for node in world.nodes if node.answers])
            left = office.node.bounded_counter("left")
            wanted = rng.randrange(1, 4)
            try:
                left.decrement(wanted)
                done += wanted
            except BoundExceeded:
                if left.rights:
                    left.decrement()
                    done += 1
            if left.rights and rng.random() < 0.5:
                to = rng.choice([node for node in world.nodes if node is not office])
                if to.answers:
                    left.transfer(rng.randrange(1, left.rights + 1), to=to.node.space().actor)
            world.run(office.node.space().flush())  # so that a crash cannot undo a sale
            world.run_for(rng.random() * 0.2)
            if check_rights(world, "left") > TICKETS - done - sold:
                raise Violated(f"more than {TICKETS - done - sold} tickets are left of {TICKETS}")
        return done

    sold += sell(10)
    offices = rng.sample(world.nodes, 4)
    with world.partition(offices[:2], offices[2:]):
        sold += sell(ROUNDS // 2)
        offices[0].crash()
        sold += sell(ROUNDS // 2)
    offices[0].restart()
    demand_rounds(world, 2)
    check_values(world)
    if check_rights(world, "left") != TICKETS - sold:
        raise Violated(f"{sold} were sold of {TICKETS}, and {check_rights(world, 'left')} are left")
    for node in world.nodes:
        mine = node.node.bounded_counter("left")
        mine.decrement(mine.rights)
    demand_rounds(world, 2)
    if any(node.node.bounded_counter("left").value for node in world.nodes):
        raise Violated("some tickets belong to no node")
