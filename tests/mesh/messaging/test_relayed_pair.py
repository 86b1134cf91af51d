"""Two nodes that cannot connect get the promises of a link."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from gossamer import AnswerLost, Busy, Closed, Node, NotReached
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.mesh.protocol.swim import SwimConfig
from gossamer.sim.world import World
from tests import inside
from tests.mesh.messaging.test_relay import eavesdrop

# In a small mesh the pair keeps suspecting each other, and a full slow link can delay a refutation too long.
AS_IF_LARGE = NodeConfig(stack=StackConfig(swim=SwimConfig(unlinked_members_max=2)))
KINDS = ("request", "keyed", "stream", "send")
FAULTS = ("freeze", "cut", "restart", "stop")


class Pair:
    """A caller, a receiver and two relays. A body is a number, the seconds that it takes, and padding."""

    def __init__(self, world: World) -> None:
        self.world, self.ran, self.running = world, Counter[int](), set[int]()
        self.caller, self.receiver, *self.relays = world.spawn(4, program=self._program)
        world.run_for(1.0)
        world.partition([self.caller], [self.receiver])
        world.run_for(8.0)
        assert self.receiver.node.id not in inside.links(self.caller.node)

    def _program(self, name: str, **options: Any) -> Node:
        node = Node(name, secret="the secret of a world", config=AS_IF_LARGE, **options)

        async def work(call: Any) -> Any:
            number, takes, _ = call.body
            self.ran[number] += 1
            self.running.add(number)
            try:
                await asyncio.sleep(takes)
            finally:
                self.running.discard(number)
            node.counter("n")
            return call.body

        @node.on("items")
        async def items(call: Any) -> AsyncIterator[Any]:
            yield call.body
            yield await work(call)

        node.on("work")(work)
        node.on_message(work)
        return node

    def start(self, kind: str, number: int, takes: float = 0.0, size: int = 0, after: float = 0.0) -> asyncio.Task[str]:
        node, to, body = self.caller.node, self.receiver.name, [number, takes, bytes(size)]

        async def call() -> str:
            await asyncio.sleep(after)
            try:
                if kind == "send":
                    await node.send(to, body)
                elif kind == "stream":
                    assert [each async for each in node.stream(to, "items", body)] == [body, body]
                else:
                    key = {"key": str(number)} if kind == "keyed" else {}
                    assert await node.request(to, "work", body, timeout=None, **key) == body
            except (AnswerLost, Busy, Closed, NotReached) as error:
                return type(error).__name__
            return "ok"

        return self.world.start_in(self.caller, call())


@contextmanager
def relayed(seed: int = 0) -> Iterator[tuple[World, Pair]]:
    with World(seed, latency=(0.005, 0.005)) as world:
        yield world, (pair := Pair(world))
    assert set(pair.ran.values()) <= {1}


@pytest.mark.parametrize("seed", [*range(15), *(pytest.param(each, marks=pytest.mark.soak) for each in range(15, 300))])
def test_each_call_ends_none_runs_twice_and_without_a_fault_none_fails(seed: int) -> None:
    with relayed(seed) as (world, pair):
        rng, fault = world.seed.stream("calls"), (None, *FAULTS)[seed % 5]
        count, size, spread, rate = 24, 2_000, 3.0, 10_000_000
        if fault is None:
            count, size, spread, rate = [(90, 200_000, 0.0, 5_000_000), (20, 50_000, 3.0, 100_000)][seed % 2]
        for relay in pair.relays:
            world.bandwidth(rate, between=(relay, pair.receiver))
        calls = [
            pair.start(rng.choice(KINDS), each, rng.choice([0, 1, 4]), rng.choice([0, size]), rng.uniform(0, spread))
            for each in range(count)
        ]
        victim, is_waiting = world.nodes[seed % 3], True
        for _ in range(rng.randint(1, 3) if fault else 0):
            world.run_for(rng.uniform(0.5, 2.0))
            lasts = rng.choice([0.1, 1.0] if fault == "restart" else [1.0, 4.0, 6.0])
            if fault == "freeze":
                victim.pause(lasts)
                world.run_for(lasts)
            elif fault == "cut":
                with world.partition([victim]):
                    world.run_for(lasts)
            else:
                victim.stop() if fault == "stop" else victim.crash()
                world.run_for(lasts)
                victim.restart()
                is_waiting &= victim is not pair.caller
            fault, victim = rng.choice(FAULTS), rng.choice(world.nodes)
        world.run_until(lambda: not is_waiting or all(each.done() for each in calls), within=60.0)
        if fault is None:
            assert {each.result() for each in calls} == {"ok"}
            world.run_until(lambda: len(pair.ran) == count, within=20.0)
        world.run_for(3.0)


def test_messages_sent_before_a_stop_are_handled() -> None:
    with relayed() as (world, pair):
        for relay in pair.relays:
            world.bandwidth(1_000_000, between=(relay, pair.receiver))
        calls = [pair.start("send", each, size=50_000) for each in range(10)]
        world.run_until(lambda: all(each.done() for each in calls))
        pair.caller.stop()
        world.run_for(2.0)
        assert len(pair.ran) == 10


def test_a_stop_fails_no_handler() -> None:
    with relayed() as (world, pair):
        calls = [pair.start(KINDS[each % 4], each, takes=each / 50) for each in range(20)]
        world.run_for(0.1)
        pair.receiver.stop()
        world.run_until(lambda: all(each.done() for each in calls), within=12.0)
        assert {each.result() for each in calls} == {"ok"} and not world.logged


@pytest.mark.parametrize("restarts", [False, True])
def test_a_handler_is_cancelled_when_its_caller_crashes(restarts: bool) -> None:
    with relayed() as (world, pair):
        pair.start("request", 0, takes=100.0)
        world.run_until(lambda: pair.running)
        pair.caller.crash()
        if restarts:
            pair.caller.restart()
        world.run_until(lambda: not pair.running, within=10.0)


def test_a_message_on_a_fast_path_waits_for_those_on_a_slow_one() -> None:
    with relayed() as (world, pair):
        world.bandwidth(100_000, between=(pair.relays[0], pair.receiver))
        for number, size in enumerate((130_000, 0)):
            inside.relay(pair.caller.node).heard(pair.receiver.node.id, pair.relays[number].node.id)
            world.run_until(pair.start("send", number, size=size).done)
        world.run_until(lambda: len(pair.ran) == 2, within=8.0)


def test_a_slow_request_is_neither_flooded_nor_sent_again() -> None:
    with relayed() as (world, pair):
        heard = [eavesdrop(each) for each in pair.relays]
        world.bandwidth(100_000)
        calls = [pair.start("request", each, size=50_000) for each in range(6)]
        world.run_until(lambda: all(each.done() for each in calls), within=10.0)
        assert sum(len(each.box) > 50_000 for some in heard for each in some) == 12


@pytest.mark.parametrize("changed", [{}, {"run": 0}, {"run": 1000}], ids=["as sent", "for any run", "for a later run"])
def test_a_late_copy_does_not_run_again_after_a_restart(changed: dict[str, int]) -> None:
    with relayed() as (world, pair):
        heard = eavesdrop(pair.receiver)
        world.run_until(pair.start("request", 0).done)
        pair.receiver.crash()
        pair.receiver.restart()
        world.run_for(3.0)
        for each in heard:
            inside.relay(pair.receiver.node).on_message(pair.relays[0].node.id, replace(each, **changed), b"")
        world.run_for(1.0)


def feed(pair: Pair, count: int, size: int, **options: Any) -> asyncio.Task[None]:
    async def send() -> None:
        for number in range(count):
            await pair.caller.node.send(pair.receiver.name, [number, 0, bytes(size)], **options)
            await asyncio.sleep(0.01)

    return pair.world.start_in(pair.caller, send())


@pytest.mark.parametrize("relay", [0, 1])
def test_the_messages_behind_a_gap_wait_until_it_is_filled(relay: int) -> None:
    with relayed() as (world, pair):
        feed(pair, 200, 200_000)
        world.run_for(0.1)
        pair.relays[relay].crash()
        world.run_until(lambda: len(pair.ran) == 200, within=60.0)


@pytest.mark.parametrize("relay", [0, 1])
def test_a_large_message_does_not_delay_the_repair_of_another_priority(relay: int) -> None:
    with relayed() as (world, pair):
        world.run_until(pair.start("request", -2).done)  # finds a path
        pair.relays[relay].crash()
        world.start_in(pair.caller, pair.caller.node.send(pair.receiver.name, [-1, 0, bytes(200_000)], priority="low"))
        world.run_for(0.1)
        feed(pair, 20, 50)
        world.run_until(lambda: pair.ran.keys() >= {*range(20)}, within=2.0)


@pytest.mark.parametrize("victim", [1, 2, 3])
def test_each_message_is_handled_or_counted(victim: int) -> None:
    with relayed() as (world, pair):
        sending = feed(pair, 100, 50, ttl=30.0)  # so none is repeated
        world.run_for(0.3)
        world.nodes[victim].crash()
        world.run_for(0.5)
        world.nodes[victim].restart()
        world.run_for(40.0)
        assert sending.done() and len(pair.ran) + pair.caller.node.dropped.get("unconfirmed", 0) >= 100
