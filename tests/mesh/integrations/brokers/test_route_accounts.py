"""Every message is accounted for: it was handled, is a dead letter, was reported as lost, or is still in the broker."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest

from gossamer import Agent, MemoryBroker, Record, Route
from gossamer.sim import World
from tests.mesh.integrations.brokers.test_route_promises import Machine, at_each_start
from tests.mesh.integrations.brokers.test_routes import shop

SEEDS = [pytest.param(seed, marks=pytest.mark.soak if seed >= 4 else ()) for seed in range(200)]


def numbers(records: Sequence[Record]) -> set[int]:
    return {json.loads(record.body)["n"] for record in records}


@contextmanager
def stopped(machine: Machine) -> Iterator[None]:
    machine.stop()
    yield
    machine.restart()


class Workers:
    """Machines with the functions "order" and "orders". One that gets a fatal order is killed, and starts again."""

    def __init__(self, world: World, machines: Sequence[Machine]) -> None:
        self.handled: list[int] = []
        self.deaths = 0
        self._world = world
        self._dying: dict[Machine, None] = {}
        for machine in machines:
            at_each_start(world, [machine], lambda node, machine=machine: node.add(self._agent(machine)))

    def _agent(self, machine: Machine) -> Agent:
        agent = Agent("shop")

        @agent.task("order")
        @agent.capability("order")
        async def order(n: int, is_fatal: bool = False) -> None:
            if is_fatal:
                self._dying[machine] = None
            await asyncio.sleep(0.05)
            if machine in self._dying:
                await asyncio.Future()
            self.handled.append(n)

        @agent.capability("orders")
        async def orders(items: list[dict[str, Any]]) -> None:
            for item in items:
                await order(**item)

        return agent

    def run_for(self, seconds: float) -> None:
        self._world.run_for(seconds)
        for machine in [*self._dying]:
            machine.kill()
            del self._dying[machine]
            self.deaths += 1
            self._world.run_for(0.5)
            machine.restart()

    def run_until_empty(self, queue: MemoryBroker) -> None:
        for _ in range(300):
            if queue.records:
                self.run_for(0.5)
        assert not queue.records


@pytest.mark.parametrize("seed", SEEDS)
def test_every_message_is_accounted_for(seed: int) -> None:
    """A route that has stopped is started again, as by a service manager. A pause moves partitions to the other one."""
    rng = Random(seed)
    target = ("task:order", "call:order?retries=0", "call:order?parallel=3", "call:orders?batch=4&retries=0")[seed % 4]
    queue, dead = MemoryBroker(delivery_limit=rng.choice((None, 20))), MemoryBroker("dead")
    rejected = rng.choice((dead, "source", None))
    may_kill = rejected is not None and target != "task:order"
    flaws = {rng.randrange(30): {"unknown": 1}, rng.randrange(30): {"is_fatal" if may_kill else "unknown": True}}
    routes: list[Route] = []
    latest: dict[str, Route] = {}

    def start_route(node: Any) -> None:
        latest[node.name] = node.bridge(queue, target, rejected=rejected)
        routes.append(latest[node.name])

    def run_for(seconds: float) -> None:
        workers.run_for(seconds)
        for machine in bridges:
            if not latest[machine.node.name].is_running:
                start_route(machine.node)

    with World(seed=seed) as world:
        worker, *bridges = world.spawn(3)
        workers = Workers(world, [worker])
        at_each_start(world, bridges, start_route)
        run_for(2.0)
        faults = [worker.kill, lambda: stopped(worker), rng.choice(bridges).kill, rng.choice(bridges).pause, None]
        for at, fault in enumerate(rng.sample(faults, len(faults))):
            for n in range(6 * at, 6 * at + 6):
                queue.put({"n": n, **flaws.get(n, {})}, partition=n % 2)
            run_for(rng.uniform(0, 0.2))
            if fault is None:
                queue.fail()
                world.run_for(0.5)
                queue.recover()
            else:
                with fault():
                    world.run_for(rng.choice((0.5, 6.0)))
            run_for(rng.uniform(0, 1))
        is_blocked = rejected is None and queue.returns_max is None
        for _ in range(10 if is_blocked else 600):
            if queue.records:
                run_for(0.3)
        left = numbers(queue.records)
        letters = numbers(dead.records + queue.rejected_records)
        sent = set(range(30))
        if target == "task:order":
            world.run_until(lambda: sent - left - letters - flaws.keys() <= {*workers.handled}, within=90)
        missing = sent - {*workers.handled} - letters - left
        assert len(missing) == sum(route.counts.lost for route in routes)
        assert missing | letters <= flaws.keys(), "a good message shares the fate of a bad one"
        assert is_blocked or not left


@pytest.mark.parametrize("target", ["call:order?retries=0", "call:order?parallel=4"])
def test_only_the_message_that_kills_workers_becomes_a_dead_letter(world: World, target: str) -> None:
    (worker, bridge), queue, dead = world.spawn(2), MemoryBroker(), MemoryBroker("dead")
    workers = Workers(world, [worker])
    for n in range(8):
        queue.put({"n": n, "is_fatal": n == 1})
    bridge.node.bridge(queue, target, rejected=dead)
    workers.run_until_empty(queue)
    assert (numbers(dead.records), {*workers.handled}, workers.deaths) == ({1}, {0, *range(2, 8)}, 4)


def test_a_message_that_kills_its_own_route_becomes_a_dead_letter(world: World) -> None:
    machines, queue, dead = world.spawn(1), MemoryBroker(), MemoryBroker("dead")
    workers = Workers(world, machines)
    for n in range(4):
        queue.put({"n": n, "is_fatal": n == 0})
    at_each_start(world, machines, lambda node: node.bridge(queue, "call:order", rejected=dead))
    workers.run_until_empty(queue)
    assert (numbers(dead.records), workers.handled, workers.deaths) == ({0}, [1, 2, 3], 10)


def test_a_route_without_its_worker_uses_up_no_deliveries_and_shows_its_lag(world: World) -> None:
    (one,), queue = world.spawn(1), MemoryBroker(delivery_limit=1)
    queue.put({"n": 1})
    route = one.node.bridge(queue, "call:order")
    for _ in range(3):
        queue.fail()
        queue.recover()
        world.run_for(7)
    assert "no agent offers" in route.problem
    assert f'gossamer_bridge_lag{{route="{route.name}"}} 1' in one.node.metrics()
    handled = shop(world, one)
    world.run_until(lambda: handled == [1] and route.lag == 0 and not route.problem, within=10)


def test_no_call_begins_for_a_lost_partition(world: World) -> None:
    (worker, first, second), queue = world.spawn(3), MemoryBroker()
    handled = shop(world, worker, seconds=0.2)
    for n in range(10):
        queue.put({"n": n})
    first.node.bridge(queue, "call:order")
    world.run_until(lambda: handled)
    second.node.bridge(queue, "call:order")
    with first.pause():
        world.run_until(lambda: not queue.records, within=20)
    before = [*handled]
    world.run_for(10)
    assert handled == before


@pytest.mark.parametrize("has_met_worker", [False, True])
def test_a_body_means_the_same_while_the_worker_is_away(world: World, has_met_worker: bool) -> None:
    (keeper, worker), queue, agent, got = world.spawn(2), MemoryBroker(), Agent("shop"), list[str]()

    @agent.task("order")
    async def order(code: str) -> None:
        got.append(code)

    keeper.node.bridge(queue, "task:order")
    if has_met_worker:
        worker.node.add(agent)
    world.run_for(4)
    with stopped(worker):
        world.run_for(2)
        queue.put(b"12345")
        world.run_for(8)
        assert bool(queue.records) != has_met_worker
    worker.node.add(agent)
    world.run_until(lambda: got == ["12345"], within=30)


def test_a_route_reads_ahead_by_bytes(world: World) -> None:
    received: list[Record] = []

    class Queue(MemoryBroker):
        read_ahead_bytes = 10_000

        async def receive(self, limit: int) -> Sequence[Record]:
            received.extend(records := await super().receive(limit))
            return records

    queue = Queue()
    for _ in range(100):
        queue.put(bytes(3000))
    world.spawn(1)[0].node.bridge(queue, "call:absent?parallel=100")
    world.run_for(10)
    assert len(received) == 4
