"""``send(ack=True)``: it returns when the handler succeeded, and says what became of the message otherwise."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.mesh.base.errors import BodyInvalid, HandlerFailed, NoHandler, NotReached, RequestTimeout
from gossamer.mesh.messaging.content.received import Message
from gossamer.sim.convergence import everybody_sees_everybody
from gossamer.sim.world import World
from tests.mesh.messaging.conftest import Start


def test_it_returns_when_the_handler_has_ended_and_raises_when_it_failed(world: World, start: Start) -> None:
    a, b = start(2)
    began: list[Any] = []
    ended: list[Any] = []

    @b.node.on_message
    async def take(message: Message[int]) -> object:
        began.append((message.body, message.sender, message.id))
        await asyncio.sleep(0.5)
        if message.body == 13:
            raise RuntimeError("not this one")
        ended.append(message.body)
        return object()  # nothing is made of it

    assert world.run(a.node.send(b.node.id, 1, ack=True)) == "" and ended == [1]
    with pytest.raises(HandlerFailed, match=r"'on_message'.*not this one"):
        world.run(a.node.send(b.node.id, 13, ack=True))
    with pytest.raises(BodyInvalid, match="Expected `int`"):
        world.run(a.node.send(b.node.id, "x", ack=True))
    assert began == [(1, a.node.id, ""), (13, a.node.id, "")] and b.node.dropped == {}
    world.run(b.node.send(b.node.id, 2, ack=True, priority="high"))  # to itself
    world.run(a.node.send(b.node.id, 3, ack=True, priority="low"))
    assert ended == [1, 2, 3]
    with pytest.raises(ValueError, match="acknowledged after"):
        world.run(a.node.send(b.node.id, 1, ack=True, durable=True))


def test_nobody_there_to_handle_it_is_told(world: World, start: Start) -> None:
    a, b = start(2)
    with pytest.raises(NoHandler, match="on_message"):
        world.run(a.node.send(b.node.id, 1, ack=True))
    with pytest.raises(ValueError, match="request name must"):
        b.node.on("")
    with pytest.raises(ValueError, match="ack=True"):
        world.run(a.node.request(b.node.id, ""))


def test_while_there_is_no_way_it_is_tried_until_its_time_is_over(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[Any] = []

    @b.node.on_message
    async def take(message: Any) -> None:
        got.append(message.body)

    with world.partition([a], [b]):
        world.run_for(20.0)
        began = world.now
        with pytest.raises(NotReached):
            world.run(a.node.send(b.node.id, 1, ack=True, ttl=3.0))
        assert 2.5 < world.now - began <= 3.0
        sending = a.node.send(b.node.id, 2, ack=True, ttl=30.0)
        task = world.start_in(a, sending)
        world.run_for(5.0)
    world.run_until(lambda: got == [2], within=20.0)
    world.run_for(1.0)
    assert got == [2], task


def test_under_a_key_a_repeat_is_acknowledged_without_another_run(world: World, start: Start) -> None:
    a, b = start(2)
    got: list[Any] = []

    def listen() -> None:
        @b.node.on_message
        async def take(message: Any) -> None:
            await asyncio.sleep(1.0)
            got.append(message.key)

    listen()
    with pytest.raises(RequestTimeout, match="on_message"):
        world.run(a.node.send(b.node.id, None, ack=True, key="k", ttl=0.3))
    world.run(a.node.send(b.node.id, None, ack=True, key="k"))
    b.crash("lost")
    b.restart()
    listen()
    world.run_until(everybody_sees_everybody, within=20.0)
    world.run(a.node.send(b.node.id, None, ack=True, key="k"))
    world.run(a.node.send(b.node.id, None, key="k"))
    world.run(a.node.send(b.node.id, None, durable=True, key="k"))
    world.run_for(5.0)
    assert got == ["k"]
