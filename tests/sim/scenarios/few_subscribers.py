"""Tests topics with few subscribers in a large mesh, where a publisher sends to them directly."""

from __future__ import annotations

import asyncio
from itertools import count

from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.messages import Undelivered

SMALL = NodeConfig(messaging=MessagingConfig(window_bytes=1 << 20))  # so that a burst in a partition drops messages


class Subscriber:
    """Collects the numbers that are published on a topic, as ``[number, padding]``, from now on."""

    def __init__(self, world: World, node: SimNode, topic: str) -> None:
        self.node = node
        self.topic = topic
        self.numbers: list[int] = []
        self.messages = world.run(node.node.subscribe(topic).__aenter__())
        self.since = world.now
        world.start_in(node, self._read())

    async def _read(self) -> None:
        async for message in self.messages:
            self.numbers.append(message.body[0])

    def unaccounted(self, published: dict[int, tuple[str, float]]) -> int:
        """Count the messages of its topic that it has neither received nor counted as dropped."""
        due = {number for number, (topic, at) in published.items() if topic == self.topic and at > self.since}
        return max(0, len(due.difference(self.numbers)) - int(self.messages.dropped))


@scenario(nodes=24, seeds=range(50), config=SMALL)
def few_subscribers(world: World) -> None:
    """Nodes subscribe during partitions, while the publisher switches between direct sending and the overlay. Each
    subscriber gets its messages once and in order, or counts them as dropped."""
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run_for(2.0)
    rng = world.seed.stream("story")
    publisher, bystander, *others = rng.sample(world.nodes, len(world.nodes))
    published: dict[int, tuple[str, float]] = {}  # by number: topic and time
    unrelated = Subscriber(world, bystander, "unused")
    subscribers = [Subscriber(world, others[0], "a")]

    async def publish() -> None:
        for number in count():
            topic = rng.choice("aabc")
            published[number] = topic, world.now
            await publisher.node.publish(topic, [number, bytes(rng.choice((0, 0, 100_000)))])
            if rng.random() < 0.05:
                await publisher.node.broadcast(number)
            await asyncio.sleep(rng.choice((0.0, 0.01, 0.5)))

    for node in world.nodes:
        node.node.on_message(_ignore)
    publishing = world.start_in(publisher, publish())
    for node in others[1:4]:
        world.run_for(rng.random() * 2.0)
        victim = rng.choice([node, *(subscriber.node for subscriber in subscribers)])
        with world.partition([victim], [other for other in world.nodes if other is not victim]):
            subscribers.append(Subscriber(world, node, rng.choice("ab")))
            world.run_for(2.0 + rng.random() * 4.0)
            if node is others[3]:
                publishing.cancel()
    world.run_until(lambda _: not any(subscriber.unaccounted(published) for subscriber in subscribers), within=40.0)
    world.run_for(2.0)
    for subscriber in subscribers:
        if subscriber.numbers != sorted(set(subscriber.numbers)):
            raise Undelivered(f"{subscriber.node.name} got messages twice, or out of order")
    if unrelated.numbers or unrelated.messages.dropped:
        raise Undelivered(f"{bystander.name} got or counted messages of topics that it does not subscribe to")
    world.found(f"{len(published)} published; dropped {[subscriber.messages.dropped for subscriber in subscribers]}")


async def _ignore(message: object) -> None:
    pass
