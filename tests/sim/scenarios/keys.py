"""Tests requests and durable messages with idempotency keys, while their receivers crash."""

from __future__ import annotations

from gossamer.sim.chaos.crash_points import MESSAGE_POINTS, arm
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.keys import Bookings

ROUNDS = 6
SETTLE_WITHIN_S = 180.0


@scenario(nodes=3, seeds=range(20))
def keys(world: World) -> None:
    """Under crashes, a repeated idempotency key gets the first answer, and its handler's writes take effect once."""
    world.run_until(everybody_sees_everybody, within=10.0)
    bookings = Bookings(world)
    ids = {member.name: member.node.id for member in world.nodes}
    asking: dict[str, int] = {}
    is_over = False

    async def call(node: SimNode, name: str) -> None:
        rng = world.seed.stream(f"client/{name}")
        number = 0
        while not is_over:
            number += 1
            to = rng.choice([member for member in world.nodes if member is not node])
            key = f"{name}-{number}"
            if rng.random() < 0.3:
                await bookings.send_twice(node, to, ids[to.name], key)
            else:
                asking[name] = number
                await bookings.ask(node, ids[to.name], key)
                del asking[name]

    def begin(node: SimNode, epoch: int) -> None:
        bookings.serve(node)
        for client in range(4):
            world.start_in(node, call(node, f"{node.name}-{epoch}-{client}"))

    for member in world.nodes:
        begin(member, 0)
    rng = world.seed.stream("story")
    world.latency(0.02)  # leaves time for a crash while an answer is in flight
    for member in world.nodes:
        member.slow_disk(0.02)
    for epoch in range(1, ROUNDS + 1):
        world.run_for(rng.random() * 3.0)
        victim, *others = rng.sample(list(world.nodes), 3)
        if rng.random() < 0.2:
            with world.partition([victim], others):
                world.run_for(1.0 + rng.random() * 20.0)
            continue
        point = arm(world, victim, rng.choice(sorted(MESSAGE_POINTS)), disk=rng.choice(("kept", "lost")))
        world.run_for(4.0)
        point.remove()
        if victim.alive:
            victim.kill()
        for name in [client for client in asking if client.startswith(f"{victim.name}-")]:
            del asking[name]  # this client has crashed with its node
        world.run_for(rng.random() * 5.0)
        victim.restart()
        begin(victim, epoch)
    world.run_for(2.0)
    is_over = True
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_until(lambda world: not asking and bookings.delivered(world), within=SETTLE_WITHIN_S)
    world.run_for(5.0)
    bookings.check()
    assert bookings.repeats, "no request was retried"
    world.found(f"{len(bookings.answers)} answered, {bookings.repeats} of them again")
