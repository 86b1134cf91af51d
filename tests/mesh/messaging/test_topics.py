"""Topics between real nodes in a simulated world: who gets what, in which order, and what is counted when not."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.mesh.base.errors import PublishFull
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.topics.subscription import TopicMessage
from gossamer.mesh.messaging.topics.topic import Topics
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start

SMALL = NodeConfig(messaging=MessagingConfig(window_bytes=1 << 20))


class Reader:
    """What one node read of a pattern, and its subscription."""

    def __init__(self, world: World, node: SimNode, pattern: str) -> None:
        self.got: list[TopicMessage] = []
        self.messages = node.node.subscribe(pattern)
        world.start_in(node, self._read())
        world.run_for(0.01)

    async def _read(self) -> None:
        async with self.messages as messages:
            async for message in messages:
                self.got.append(message)

    @property
    def bodies(self) -> list[Any]:
        return [each.body for each in self.got]


async def publish(node: SimNode, topic: str, bodies: Any, **options: Any) -> None:
    for body in bodies:
        await node.node.publish(topic, body, **options)


def test_who_subscribed_gets_each_once_in_order_the_publisher_too(world: World, start: Start) -> None:
    a, b, c = start(3)
    here, there = Reader(world, a, "orders.**"), Reader(world, b, "orders.*.new")
    elsewhere = Reader(world, c, "invoices")
    world.run(publish(a, "orders.eu.new", range(700)))
    world.run(publish(a, "orders.eu.old", ["no"]))
    world.run_for(1.0)
    assert there.bodies == list(range(700)) and here.bodies == [*range(700), "no"] and elsewhere.bodies == []
    assert {each.sender for each in there.got} == {a.node.id}
    assert {each.topic for each in there.got} == {"orders.eu.new"}
    assert [each.id for each in there.got] == [each.id for each in here.got[:700]]
    assert len({each.id for each in there.got}) == 700
    assert there.messages.dropped == 0 and b.node.dropped == {}


def test_a_broadcast_reaches_every_other_members_message_handler(world: World, start: Start) -> None:
    a, b, c = start(3)
    got: list[tuple[str, Any, bytes]] = []
    for each in (a, b, c):

        async def handler(message: Any, name: str = each.name) -> None:
            got.append((name, message.body, message.sender))

        each.node.on_message(handler)
    reader = Reader(world, b, "**")
    world.run(a.node.broadcast({"all": True}))
    world.run_for(1.0)
    assert sorted(got) == [(each.name, {"all": True}, a.node.id) for each in (b, c)]
    assert reader.got == []


def test_what_was_published_during_a_cut_comes_from_the_window(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "t")
    with world.partition([a], [b]):
        world.run(publish(a, "t", range(300)))
        world.run_for(30.0)
        assert reader.got == []
    world.run_until(lambda world: len(reader.got) == 300, within=30.0)
    assert reader.bodies == list(range(300)) and reader.messages.dropped == 0


def test_beyond_the_window_the_loss_is_counted_exactly(world: World, start: Start) -> None:
    a, b = start(2, config=SMALL)
    reader = Reader(world, b, "t")
    world.run(publish(a, "t", ["before"]))
    world.run_for(1.0)
    with world.partition([a], [b]):
        world.run(publish(a, "t", [bytes(10_000)] * 400))
        world.run_for(30.0)
    world.run_until(lambda world: len(reader.got) + reader.messages.dropped == 401, within=30.0)
    assert 0 < reader.messages.dropped < 400
    assert b.node.dropped == {"missed": reader.messages.dropped}
    world.run(publish(a, "t", ["after"]))
    world.run_for(1.0)
    assert reader.bodies[0] == "before" and reader.bodies[-1] == "after"


def test_who_ends_while_it_waits_for_what_is_gone_waits_no_longer(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A timer rang once a second in a program that lived longer than its node."""
    a, b = start(2, config=SMALL)
    world.run(publish(a, "t", [1]))
    with world.partition([a], [b]):
        world.run_for(5.0)
        world.run(publish(a, "t", [bytes(10_000)] * 300))
    there = inside.runtime(b.node)
    world.run_until(lambda: any(each.spent for each in inside.logs(there.topics)), within=10.0)
    with world.clog(a, b):
        world.run_until(lambda: bool(there.stack.logs.asked), within=1.0)  # once more, and nobody answers
        world.run_in(b, b.node.stop())
    rung: list[float] = []
    give_up = getattr(Topics, inside.GIVE_UP)
    monkeypatch.setattr(Topics, inside.GIVE_UP, lambda *given: (rung.append(world.now), give_up(*given)))
    world.run_for(10.0)
    assert len(rung) == 1


def test_who_joins_later_gets_what_comes_later(world: World, start: Start) -> None:
    a, _ = start(2)
    world.run(publish(a, "t", range(50)))
    c = world.spawn(1)[0]
    reader = Reader(world, c, "t")
    world.run_until(everybody_sees_everybody, within=10.0)
    world.run_for(5.0)
    world.run(publish(a, "t", ["new"]))
    world.run_for(1.0)
    assert reader.bodies == ["new"] and reader.messages.dropped == 0


def test_a_restarted_publisher_is_heard_again(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "t")
    world.run(publish(a, "t", [1]))
    world.run_for(1.0)
    a.crash()
    a.restart()
    world.run_until(everybody_sees_everybody, within=30.0)
    world.run(publish(a, "t", [2]))
    world.run_for(5.0)
    assert reader.bodies == [1, 2] and reader.messages.dropped == 0


def test_a_reader_that_stops_reading_stalls_nobody_and_is_told(world: World, start: Start) -> None:
    config = NodeConfig(messaging=MessagingConfig(subscription_bytes_max=1 << 20))
    a, b = start(2, config=config)
    lazy, quick = b.node.subscribe("t"), Reader(world, b, "t")
    world.run(lazy.__aenter__())
    world.run(publish(a, "t", [bytes(5000)] * 1000))
    world.run_for(5.0)
    assert len(quick.got) == 1000 and quick.messages.dropped == 0
    assert 0 < lazy.dropped == b.node.dropped["read_too_slowly"]

    async def rest() -> int:
        await lazy.__aexit__(None, None, None)
        return sum([1 async for _ in lazy])

    assert world.run(rest()) + lazy.dropped == 1000


@pytest.mark.parametrize("on_full", ["wait", "error", "drop_oldest"])
def test_a_publisher_that_is_too_fast_does_as_it_asked(world: World, start: Start, on_full: str) -> None:
    a, b = start(2)
    reader = Reader(world, b, "t")
    refused = 0

    async def flood() -> None:
        nonlocal refused
        for each in range(300):
            try:
                await a.node.publish("t", [each, bytes(20_000)], on_full=on_full)
            except PublishFull:
                refused += 1

    with world.bandwidth(2_000_000):
        world.run(flood())
        world.run_for(20.0)
    dropped = a.node.dropped.get("published_too_fast", 0)
    assert len(reader.got) + refused + dropped == 300 and reader.messages.dropped == 0
    assert [body[0] for body in reader.bodies] == sorted(body[0] for body in reader.bodies)
    assert (refused > 0) == (on_full == "error") and (dropped > 0) == (on_full == "drop_oldest")


def test_one_slow_neighbour_does_not_set_the_pace(world: World, start: Start) -> None:
    a, b, c = start(3)
    reader = Reader(world, b, "t")
    with world.bandwidth(20_000, between=(a, c)):
        began = world.now
        world.run(publish(a, "t", [bytes(10_000)] * 1000))
        world.run_until(lambda world: len(reader.got) == 1000, within=10.0)
        assert world.now - began < 5.0


def test_the_end_of_the_node_ends_the_reading(world: World, start: Start) -> None:
    (a,) = start(1)

    async def read() -> list[Any]:
        later = a.node.subscribe("t")
        async with a.node.subscribe("t") as messages:
            await a.node.publish("t", "last words", priority="high")
            stop = asyncio.ensure_future(a.node.stop())
            got = [message.body async for message in messages]
            await stop
        async with later as messages:
            return got + [message.body async for message in messages]

    assert world.run_in(a, read()) == ["last words"]


def test_who_publishes_and_ends_is_heard(world: World, start: Start) -> None:
    a, b = start(2)
    reader = Reader(world, b, "t")

    async def last_words() -> None:
        await publish(a, "t", [[each, bytes(1000)] for each in range(1000)])
        await a.node.stop()

    with world.bandwidth(3_000_000):
        world.run_in(a, last_words())
        world.run_for(2.0)
    assert [body[0] for body in reader.bodies] == list(range(1000)) and reader.messages.dropped == 0


def test_what_is_wrong_is_refused_before_anything_is_queued(world: World, start: Start) -> None:
    (a,) = start(1)
    reader = Reader(world, a, "**")
    for wrong in ("", "a..b", "a.*"):
        with pytest.raises(ValueError):
            world.run(a.node.publish(wrong, 1))
    with pytest.raises(ValueError):
        world.run(a.node.publish("t", 1, on_full="maybe"))
    with pytest.raises(ValueError, match="NUL"):
        a.node.space("\0topics")
    world.run_for(1.0)
    assert reader.got == []


def test_anext_says_that_a_subscription_was_never_opened(world: World, start: Start) -> None:
    (a,) = start(1)
    for unopened in (a.node.subscribe("t"), a.node.group("g")):
        with pytest.raises(RuntimeError, match="async with"):
            world.run_in(a, anext(unopened))
