"""Time to live, deadlines and priorities, where messages have to wait: here, and with those on the way."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.mesh.base.errors import Expired, MeshError, RequestTimeout
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start

RATE = 1_000_000  # bytes a second of the slow link


def listen(node: SimNode, world: World) -> list[tuple[Any, float]]:
    """What its handler gets, and when."""
    got: list[tuple[Any, float]] = []

    @node.node.on_message
    async def take(message: Any) -> None:
        got.append((message.body[0], world.now))

    return got


def test_what_is_not_sent_in_its_time_never_is_and_every_one_is_accounted_for(world: World, start: Start) -> None:
    a, b = start(2)
    got, refused = listen(b, world), 0

    async def flood() -> int:
        nonlocal refused
        for each in range(200):
            try:
                await a.node.send(b.node.id, [each, bytes(200_000)], ttl=0.5)
            except Expired as expired:
                assert expired.node == b.node.id
                refused += 1
        return int(world.now * 1000)

    with world.bandwidth(RATE):
        world.run(flood(), within=300.0)
        ended = world.now
        world.run_for(30.0)
    expired = a.node.dropped["expired"]
    assert got and expired and len(got) + expired + refused == 200
    assert got[-1][1] - ended < 2.0, "the lane, four seconds of it, was not sent"
    assert [each for each, _ in got] == sorted(each for each, _ in got)


def test_those_on_the_way_drop_what_has_no_time_left(world: World, start: Start) -> None:
    a, b, c = start(3)
    got = listen(b, world)

    async def fill() -> None:
        for _ in range(20):
            await c.node.send(b.node.id, ["other", bytes(200_000)])

    with world.partition([a], [b]):
        world.run_for(30.0)
        with world.bandwidth(RATE, between=(b, c)):
            world.run(fill())  # four seconds of it
            world.run(a.node.send(b.node.id, ["mortal"], ttl=0.5))
            world.run(a.node.send(b.node.id, ["patient"], ttl=30.0))
            world.run(a.node.send(b.node.id, ["immortal"]))
            world.run_for(20.0)
    assert {each for each, _ in got} == {"other", "patient", "immortal"}
    assert c.node.dropped == {"expired": 1}


def test_what_is_urgent_is_so_on_the_whole_way(world: World, start: Start) -> None:
    a, b, c = start(3)
    got = listen(b, world)

    async def send() -> None:
        for each in ("low", "normal"):
            for _ in range(60):
                await a.node.send(b.node.id, [each, bytes(50_000)], priority=each)
        await a.node.send(b.node.id, ["high"], priority="high")

    with world.partition([a], [b]):
        world.run_for(30.0)
        with world.bandwidth(RATE, between=(b, c)):
            world.run(send())
            world.run_for(30.0)
    order = [each for each, _ in got]
    assert len(order) == 121 and order.index("high") < 30
    assert order[:60].count("low") < 25, "they go last, but for one frame in a while"


def test_a_question_that_nobody_waits_for_any_more_is_not_handled(world: World, start: Start) -> None:
    """The word that it is called off is control, and overtakes it."""
    a, b = start(2)
    got, ran = listen(b, world), []

    @b.node.on("late")
    async def late(request: Any) -> None:
        ran.append(request.body)

    async def story() -> None:
        for _ in range(20):
            await a.node.send(b.node.id, ["other", bytes(200_000)])
        with pytest.raises(RequestTimeout):
            await a.node.request(b.node.id, "late", "timeout", timeout=1.0)
        asking = asyncio.ensure_future(a.node.request(b.node.id, "late", "cancelled"))
        await asyncio.sleep(0.1)
        asking.cancel()

    with world.bandwidth(RATE):
        world.run_in(a, story())
        world.run_for(20.0)
    assert len(got) == 20 and not ran
    assert world.run(a.node.request(b.node.id, "late", "in time")) is None and ran == ["in time"]


def test_over_others_the_answer_to_a_former_life_is_not_taken_for_another(world: World, start: Start) -> None:
    a, b, _ = start(3)

    @b.node.on("echo")
    async def echo(request: Any) -> Any:
        await asyncio.sleep(request.body)
        return request.body

    async def ask(seconds: float) -> Any:
        return await a.node.request(b.node.id, "echo", seconds)

    with world.partition([a], [b]):
        world.run_for(30.0)
        for _ in range(5):
            world.start_in(a, ask(4.0))
        world.run_for(1.0)
        a.crash()
        a.restart()

        async def again() -> list[Any]:
            while True:
                try:
                    await a.node.request(b.node.id, "echo", 0.0, timeout=1.0)
                    break
                except MeshError:
                    await asyncio.sleep(0.1)
            return await asyncio.gather(*(ask(5.0 + each) for each in range(5)))

        assert world.run(again(), within=60.0) == [5.0, 6.0, 7.0, 8.0, 9.0]
    assert not inside.of_peer(inside.handlers(b.node))
