"""Tests the delivery of topics under network faults, and to nodes that have just joined."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.sim.base.faults import Fault
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.node import SimNode
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World
from tests.sim.checkers.messages import TopicReader, Undelivered

FAULTS_S = 40.0
SETTLE_WITHIN_S = 60.0
NEWCOMERS = 8
OLDER_NS = 1_000_000_000  # a newcomer must not receive messages from this long before its start

SMALL = NodeConfig(messaging=MessagingConfig(window_bytes=1 << 20))  # so that a long partition drops messages


@scenario(nodes=4, seeds=range(20), config=SMALL)
def topics(world: World) -> None:
    """Under network faults and pauses, each subscriber gets each message once and in order, or counts it as dropped."""
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(3.0)  # until all have joined, so that every message is due at every node
    readers = [TopicReader(world, member) for member in world.nodes]
    world.run_for(0.1)
    published: set[str] = set()
    is_over = False

    async def publish(node: SimNode) -> None:
        rng = world.seed.stream(f"client/{node.name}")
        number = 0
        while not is_over:
            for _ in range(rng.randrange(5)):
                number += 1
                body = f"{node.name}-{number}-{'x' * rng.randrange(20_000)}"
                published.add(body)
                await node.node.publish(f"from.{node.name}", body, priority=rng.choice(("high", "normal")))
            await asyncio.sleep(rng.random() * 0.5)

    for member in world.nodes:
        world.start_in(member, publish(member))
    rng = world.seed.stream("story")
    deadline = world.now + FAULTS_S
    while world.now < deadline:
        nodes = list(world.nodes)
        rng.shuffle(nodes)
        fault: Fault
        match rng.randrange(5):
            case 0:
                fault = world.partition(nodes[:1], nodes[1:])
            case 1:
                fault = world.partition(nodes[:2], nodes[2:])
            case 2:
                fault = world.clog(nodes[0], nodes[1])
            case 3:
                fault = world.bandwidth(100_000)
            case _:
                fault = nodes[0].pause(2.0)
        with fault:
            world.run_for(1.0 + rng.random() * 12.0)
        world.run_for(rng.random() * 4.0)
    is_over = True

    def arrived(world: World) -> bool:
        return all(len(reader.bodies) + reader.dropped >= len(published) for reader in readers)

    world.run_until(arrived, within=SETTLE_WITHIN_S)
    world.run_for(5.0)  # gives duplicates time to arrive
    for reader in readers:
        reader.check(published)
    world.found(f"{len(published)} published; dropped {[reader.dropped for reader in readers]}")


def _has_member(node: SimNode, other: SimNode) -> bool:
    return any(member.id == other.node.id for member in node.node.members())


@scenario(nodes=3, seeds=range(20))
def newcomers(world: World) -> None:
    """Nodes join while others publish. A subscriber gets every message sent while it and the publisher knew each
    other, and none from long before its start."""
    rng = world.seed.stream("story")
    readers: list[tuple[TopicReader, int, int]] = []  # with the times at which its node started and had subscribed
    reading: list[SimNode] = []
    published: dict[str, tuple[int, frozenset[str]]] = {}  # by body: its time, and the nodes that must receive it
    is_over = False

    async def publish(node: SimNode) -> None:
        rng = world.seed.stream(f"client/{node.name}")
        number = 0
        while not is_over:
            number += 1
            body = f"{node.name}-{number}"
            knows = {member.id for member in node.node.members()}
            published[body] = (
                world.loop.now,
                frozenset(other.name for other in reading if other.node.id in knows and _has_member(other, node)),
            )
            await node.node.publish("news", body, priority=rng.choice(("high", "normal")))
            await asyncio.sleep(rng.expovariate(8.0))

    def begin(nodes: Iterable[SimNode]) -> None:
        began = world.loop.now
        new = [TopicReader(world, node) for node in nodes]
        world.run_for(0.02)
        for reader in new:
            readers.append((reader, began, world.loop.now))
            reading.append(reader.node)
            world.start_in(reader.node, publish(reader.node))

    begin(world.nodes)
    world.latency(0.02)  # so that a node is known before the links to it are open
    for _ in range(NEWCOMERS):
        world.run_for(rng.expovariate(2.0))
        begin(world.spawn(1))
        world.latency(0.4 * rng.random(), between=(world.nodes[-1], rng.choice(world.nodes[:-1])))
    world.run_for(5.0)
    is_over = True
    world.run_for(10.0)
    for reader, began, subscribed in readers:
        due = {body for body, (at, known) in published.items() if at >= subscribed and reader.node.name in known}
        old = {body for body, (at, _) in published.items() if at < began - OLDER_NS}
        if missed := due - set(reader.bodies):
            raise Undelivered(f"{reader.node.name} misses {len(missed)} of {len(due)}, {min(missed)} among them")
        if stale := old & set(reader.bodies):
            raise Undelivered(f"{reader.node.name} got {len(stale)} stale messages, {min(stale)} among them")
        if reader.dropped:
            raise Undelivered(f"{reader.node.name} counts {reader.dropped} as dropped, expected 0")
    world.found(f"{len(published)} published to {len(readers)}")
