"""Tests durable messages under crashes and partitions."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from gossamer.mesh.base.errors import Closed
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.messages import DurableMessages

ROUNDS = 6
SETTLE_WITHIN_S = 180.0


class Writers:
    """The programs that send durable messages to each other, until ``is_over``."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._ids = {member.name: member.node.id for member in world.nodes}
        self.checker = DurableMessages(world)
        self.is_over = False

    def begin(self, node: SimNode, epoch: int) -> None:
        """Start the program of ``node``. Each of its starts needs another ``epoch``."""
        self.checker.listen(node)
        self._world.start_in(node, self._write(node, epoch))

    async def _write(self, node: SimNode, epoch: int) -> None:
        rng = self._world.seed.stream(f"client/{node.name}/{epoch}")
        number = 0
        with suppress(Closed):  # the node stops
            while not self.is_over:
                to = rng.choice([member for member in self._world.nodes if member is not node])
                for _ in range(rng.randrange(1, 12)):  # a burst, so that a crash finds some of them half handled
                    number += 1
                    ttl = rng.uniform(2.0, 20.0) if rng.random() < 0.1 else None
                    await self.checker.send(node, to, self._ids[to.name], f"{node.name}-{epoch}-{number}", ttl)
                await asyncio.sleep(rng.random())


@scenario(nodes=3, seeds=range(20))
def letters(world: World) -> None:
    """Under crashes and partitions, each durable message takes effect exactly once and in order, or expires and
    becomes a dead letter."""
    world.run_until(everybody_sees_everybody, within=10.0)
    writers = Writers(world)
    checker = writers.checker
    for member in world.nodes:
        writers.begin(member, 0)
    rng = world.seed.stream("story")
    world.latency(0.02)  # leaves time for a crash while a receipt is in flight
    for member in world.nodes:
        member.slow_disk(0.02)
    for epoch in range(1, ROUNDS + 1):
        world.run_for(rng.random() * 4.0)
        victim, *others = rng.sample(list(world.nodes), 3)
        if rng.random() < 0.3:
            with world.partition([victim], others):
                world.run_for(1.0 + rng.random() * 20.0)  # longer than the interval of probes, so it has an effect
            continue
        before = checker.handled(victim)
        deadline = world.now + 2.0
        while checker.handled(victim) == before and world.now < deadline:
            world.run_for(0.01)
        victim.crash("kept" if rng.random() < 0.5 else "lost")  # after a handler, and before its receipt arrives
        world.run_for(rng.random() * 10.0)
        victim.restart()
        writers.begin(victim, epoch)
    world.run_for(2.0)
    writers.is_over = True
    world.run_until(everybody_sees_everybody, within=60.0)
    world.run_until(checker.delivered, within=SETTLE_WITHIN_S)
    world.run_for(5.0)
    checker.check()
    world.found(f"{sum(map(len, checker.promised.values()))} promised")
