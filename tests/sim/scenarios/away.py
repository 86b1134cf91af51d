"""Tests durable messages to a member that is offline for half an hour."""

from __future__ import annotations

from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.messages import DurableMessages

AWAY_S = 1800.0
MESSAGES = 200
TTL_S = 60.0
SETTLE_WITHIN_S = 120.0


@scenario(nodes=2, seeds=range(20))
def away(world: World) -> None:
    """A member that returns gets its durable messages once and in order. Those that have expired become dead letters,
    and arrive only if they are redelivered."""
    world.run_until(everybody_sees_everybody, within=10.0)
    sender, receiver = world.nodes
    checker = DurableMessages(world)
    to = receiver.node.id
    rng = world.seed.stream("story")
    checker.listen(sender)
    receiver.crash("kept")
    expiring: list[str] = []
    for part in range(4):
        for number in range(MESSAGES // 4):
            name = f"{sender.name}-{part}-{number}"
            ttl = TTL_S * (0.5 + rng.random()) if number % 5 == 0 else None
            if ttl:
                expiring.append(name)
            world.run(checker.send(sender, receiver, to, name, ttl))
        world.run_for(AWAY_S / 4)
        if part == 1:  # the messages must also survive a crash of their sender
            sender.crash("lost")
            world.run_for(1.0)
            sender.restart()
            checker.listen(sender)
    dead = sender.node.dead_letters()
    assert sorted(letter.body for letter in dead) == sorted(expiring), (
        f"{len(dead)} messages were reported as expired, expected {len(expiring)}"
    )
    assert {letter.reason for letter in dead} == {"expired"} and {letter.tries for letter in dead} == {0}
    receiver.restart()
    checker.listen(receiver)
    world.run_until(checker.delivered, within=SETTLE_WITHIN_S)
    world.run_for(5.0)
    checker.check()
    seen = set(receiver.node.space(f"letters-{receiver.name}").value["seen"])
    assert not seen & set(expiring), "a message reported as expired was delivered"
    redelivered = dead[0]
    checker.again.add(redelivered.body)
    world.run(sender.node.redeliver(redelivered.id))
    world.run_until(
        lambda: redelivered.body in receiver.node.space(f"letters-{receiver.name}").set("seen"), within=30.0
    )
    assert len(sender.node.dead_letters()) == len(dead) - 1
