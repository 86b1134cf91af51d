"""The promise of each kind of route, under crashes, cuts and outages of the broker that the seed chooses."""

from __future__ import annotations

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from random import Random
from typing import Any

from gossamer import Agent, MemoryBroker, MeshError, Route
from gossamer.sim import SimNode, World, scenario

SEEDS = range(2)  # one for each form of the route; `--sim-seeds N` runs more
Machine = SimNode[Any]


def at_each_start(world: World, machines: Sequence[Machine], start: Callable[[Any], object]) -> None:
    """Call ``start`` with the node of each machine, now and after each restart."""

    async def run(node: Any) -> None:
        start(node)

    for each in machines:
        world.run_in(each, run(each.node))
    world.on_start.append(lambda each: start(each.node) and None if each in machines else None)  # type: ignore[arg-type, return-value]


def disturb(
    world: World, broker: MemoryBroker, victims: Sequence[Machine], produce: Callable[[], object], *, kinds: str
) -> None:
    """One fault of each kind, in an order and at moments that the seed chooses. Each begins amid new messages."""
    rng = Random(world.seed.value)
    for kind in rng.sample(kinds.split(), len(kinds.split())):
        victim, lasts_s = rng.choice(victims), rng.choice((0.5, 9.0))
        produce()
        world.run_for(rng.uniform(0, 0.07))
        if kind == "outage":
            broker.fail()
            world.run_for(1.0)
            broker.recover()
            continue
        others = [each for each in world.nodes if each is not victim]
        begin = {"kill": victim.kill, "crash": victim.crash, "pause": victim.pause}.get(kind)
        with begin() if begin else world.partition([victim], others):
            produce()
            world.run_for(lasts_s if begin else 9.0)
        world.run_for(rng.uniform(0, 2))
    produce()


def producer(broker: MemoryBroker, sent: list[int], partitions: int = 1) -> Callable[[], None]:
    def produce() -> None:
        for n in range(len(sent), len(sent) + 4):
            broker.put({"n": n}, partition=n % partitions)
            sent.append(n)

    return produce


@scenario(nodes=3, seeds=[1])
def test_each_record_becomes_one_task(world: World) -> None:
    """Two bridges without a disk share a queue. First both get the same records, as when a broker delivers them again
    while they are being submitted."""
    keepers, bridges = [*world.nodes], world.spawn(2, data=None)
    queue, done, agent = MemoryBroker(), set[int](), Agent("shop")

    async def forward(node: Any, source: MemoryBroker) -> None:
        node.bridge(source, "task:order")

    @agent.task("order")
    async def order(n: int) -> None:
        done.add(n)

    at_each_start(world, keepers[:2], lambda node: node.add(agent))
    twins = [MemoryBroker("twin") for _ in bridges]
    for each, twin in zip(bridges, twins, strict=True):
        world.run_in(each, forward(each.node, twin))
    at_each_start(world, bridges, lambda node: node.bridge(queue, "task:order"))
    world.run_for(2.5)
    with world.latency(0.03):
        for twin in twins:
            producer(twin, sent := list[int]())()
        world.run_until(lambda: not any(each.records for each in twins))
    victims = [*bridges, *bridges, *keepers]
    disturb(world, queue, victims, producer(queue, sent, 4), kinds="kill crash pause cut outage")
    world.run_until(lambda: not queue.records, within=60.0)
    for each in bridges:
        each.crash()  # what is acknowledged must not depend on them
    world.run_until(lambda: done == {*sent}, within=90.0)
    assert len(world.run_in(keepers[0], keepers[0].node.tasks())) == len(sent)


@scenario(nodes=3, seeds=SEEDS)
def test_each_record_is_answered_in_the_order_of_its_partition(world: World) -> None:
    """Calls may be repeated, but none is made before those ahead of it have been answered. A bad one is set aside."""
    worker, *bridges = world.nodes
    queue, dead, sent = MemoryBroker(), MemoryBroker("dead"), list[int]()
    seen: dict[int, list[int]] = defaultdict(list)
    agent, is_batched = Agent("counter"), world.seed.value % 2

    @agent.capability("one")
    async def one(n: int) -> None:
        await many([{"n": n}])

    @agent.capability("many")
    async def many(items: list[dict[str, int]]) -> None:
        await asyncio.sleep(0.01)
        if {"n": 5} in items:
            raise ValueError("not that one")
        for each in items:
            seen[each["n"] % 2].append(each["n"])

    target = "call:many?batch=3&retries=1" if is_batched else "call:one?retries=1"
    at_each_start(world, [worker], lambda node: node.add(agent))
    at_each_start(world, bridges, lambda node: node.bridge(queue, target, rejected=dead))
    world.run_for(1.0)
    disturb(world, queue, world.nodes, producer(queue, sent, 2), kinds="kill crash cut outage")
    world.run_until(lambda: not queue.records, within=60.0)
    for partition in (0, 1):
        assert [*dict.fromkeys(seen[partition])] == [n for n in sent if n % 2 == partition and n != 5]
    assert {each.body for each in dead.records} == {b'{"n":5}'}


@scenario(nodes=3, seeds=SEEDS)
def test_a_record_is_published_at_most_once(world: World) -> None:
    """It holds for a queue, and for a channel while no cut separates its bridges. The last records all arrive."""
    reader, *bridges = world.nodes
    broker, sent, got = MemoryBroker(durable=bool(world.seed.value % 2)), list[int](), Counter[int]()

    async def read() -> None:
        async with reader.node.subscribe("news") as messages:
            async for each in messages:
                got[each.body["n"]] += 1

    world.start_in(reader, read())
    at_each_start(world, bridges, lambda node: node.bridge(broker, "topic:news"))
    world.run_for(3.0)
    disturb(world, broker, bridges, producer(broker, sent), kinds="kill crash outage" + " cut" * broker.is_durable)
    world.run_for(10.0)
    producer(broker, sent)()
    world.run_for(1.0)
    assert max(got.values()) == 1
    assert {*sent[-4:]} <= {*got}


@scenario(nodes=3, seeds=[0])
def test_one_node_sends_a_published_message(world: World) -> None:
    """Only an outage repeats a message, and then with its id. An outage alone loses none."""
    publisher, *bridges = world.nodes
    queue, numbers, routes = MemoryBroker(), count(), list[Route]()

    def publish() -> int:
        world.run_in(publisher, publisher.node.publish("news.a", n := next(numbers)))
        return n

    def arrived() -> list[int]:
        return [int(each.body) for each in queue.records]  # type: ignore[arg-type]

    at_each_start(world, bridges, lambda node: routes.append(node.bridge("topic:news.*", queue)))
    world.run_for(0.1)
    early = publish()  # before the bridges know of each other
    world.run_for(3.0)
    disturb(world, queue, bridges, publish, kinds="kill crash")
    world.run_for(10.0)
    assert arrived()[0] == early and arrived() == sorted({*arrived()})
    first = publish()
    disturb(world, queue, bridges, publish, kinds="outage outage")
    last = publish()
    world.run_until(lambda: last in arrived(), within=20.0)
    assert [*dict.fromkeys(n for n in arrived() if n >= first)] == [*range(first, last + 1)]
    assert len({(each.id, each.body) for each in queue.records}) == len({*arrived()})


@scenario(nodes=3, seeds=[0])
def test_an_answered_call_is_in_the_broker(world: World) -> None:
    caller, *bridges = world.nodes
    queue, numbers, answered = MemoryBroker(), count(), dict[str, int]()

    async def call(n: int) -> None:
        with suppress(MeshError):
            id = await caller.node.call("send", {"n": n}, timeout=5)
            assert id in {each.id for each in queue.records}
            answered[id] = n

    def calls() -> None:
        for _ in range(3):
            world.start_in(caller, call(next(numbers)))

    at_each_start(world, bridges, lambda node: node.bridge("call:send", queue))
    world.run_for(1.0)
    disturb(world, queue, bridges, calls, kinds="kill crash cut outage")
    world.run_for(8.0)
    world.run_in(caller, call(last := next(numbers)))
    assert last in answered.values()
    assert answered.items() <= {(each.id, json.loads(each.body)["n"]) for each in queue.records}  # type: ignore[arg-type]
