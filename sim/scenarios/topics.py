"""Topics while the network does its worst."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from mesh.core.config import NodeConfig
from mesh.messaging.config import MessagingConfig
from sim.checkers.messages import Reader, Undelivered
from sim.node import SimNode
from sim.scenario import scenario
from sim.scenarios.split import everybody_sees_everybody
from sim.world import World

FAULTS_S, SETTLE_WITHIN_S = 40.0, 60.0
NEWCOMERS, OLDER_NS = 8, 1_000_000_000


SMALL = NodeConfig(messaging=MessagingConfig(window_bytes=1 << 20))  # so that a long cut costs messages


@scenario(nodes=4, seeds=range(20), config=SMALL)
def topics(world: World) -> None:
    """Cut, slowed, paused and clogged, every reader gets each message once and in order, or counts it as dropped."""
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(3.0)  # everybody has joined: from now on what is published is for all
    readers = [Reader(world, each) for each in world.nodes]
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

    for each in world.nodes:
        world.start_in(each, publish(each))
    rng = world.seed.stream("story")
    ends = world.now + FAULTS_S
    while world.now < ends:
        nodes = list(world.nodes)
        rng.shuffle(nodes)
        fault = (
            lambda nodes: world.partition(nodes[:1], nodes[1:]),
            lambda nodes: world.partition(nodes[:2], nodes[2:]),
            lambda nodes: world.clog(nodes[0], nodes[1]),
            lambda nodes: world.bandwidth(100_000),
            lambda nodes: nodes[0].pause(2.0),
        )[rng.randrange(5)](nodes)
        with fault:
            world.run_for(1.0 + rng.random() * 12.0)
        world.run_for(rng.random() * 4.0)
    is_over = True

    def arrived(world: World) -> bool:
        return all(len(each.bodies) + each.dropped >= len(published) for each in readers)

    world.run_until(arrived, within=SETTLE_WITHIN_S)
    world.run_for(5.0)  # what comes now came twice
    for reader in readers:
        reader.check(published)
    world.found(f"{len(published)} published; dropped {[each.dropped for each in readers]}")


def knows_me(node: SimNode, me: SimNode) -> bool:
    return any(each.id == me.node.id for each in node.node.members())


@scenario(nodes=3, seeds=range(20))
def newcomers(world: World) -> None:
    """Nodes join while others publish: what was sent while two knew each other reaches the reader, from the very
    first message of a log on, and what is much older than the reader does not."""
    rng = world.seed.stream("story")
    readers: list[tuple[Reader, int, int]] = []  # when its node began, and when it read
    reading: list[SimNode] = []
    published: dict[str, tuple[int, frozenset[str]]] = {}  # when, and who knew the publisher and was known to it
    is_over = False

    async def publish(node: SimNode) -> None:
        rng = world.seed.stream(f"client/{node.name}")
        number = 0
        while not is_over:
            number += 1
            body = f"{node.name}-{number}"
            knows = {each.id for each in node.node.members()}
            published[body] = (
                world.loop.now,
                frozenset(each.name for each in reading if each.node.id in knows and knows_me(each, node)),
            )
            await node.node.publish("news", body, priority=rng.choice(("high", "normal")))
            await asyncio.sleep(rng.expovariate(8.0))

    def begin(nodes: Iterable[SimNode]) -> None:
        began, new = world.loop.now, [Reader(world, each) for each in nodes]
        world.run_for(0.02)
        for reader in new:
            readers.append((reader, began, world.loop.now))
            reading.append(reader.node)
            world.start_in(reader.node, publish(reader.node))

    begin(world.nodes)
    world.latency(0.02)  # so long after a node is known the links to it are still being made
    for _ in range(NEWCOMERS):
        world.run_for(rng.expovariate(2.0))
        begin(world.spawn(1))
        world.latency(0.4 * rng.random(), between=(world.nodes[-1], rng.choice(world.nodes[:-1])))
    world.run_for(5.0)
    is_over = True
    world.run_for(10.0)
    for reader, began, reads in readers:
        due = {body for body, (at, known) in published.items() if at >= reads and reader.node.name in known}
        old = {body for body, (at, _) in published.items() if at < began - OLDER_NS}
        if missed := due - set(reader.bodies):
            raise Undelivered(f"{reader.node.name} misses {len(missed)} of {len(due)}, {min(missed)} among them")
        if stale := old & set(reader.bodies):
            raise Undelivered(f"{reader.node.name} got {len(stale)} from before its time, {min(stale)} among them")
        if reader.dropped:
            raise Undelivered(f"{reader.node.name} counts {reader.dropped} as dropped, and nothing was")
    world.found(f"{len(published)} published to {len(readers)}")
