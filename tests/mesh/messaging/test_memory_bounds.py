"""What one member can make another hold in memory is bounded in bytes: 512 bodies of 256 KiB are 128 MiB."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from gossamer.mesh.base.messages import ABOUT_BYTES_MAX, BODY_BYTES_MAX, Post, Send
from gossamer.mesh.base.messages import Request as Question
from gossamer.mesh.messaging.calls import handlers
from gossamer.mesh.messaging.durable import inbox
from gossamer.sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start

LARGE = 200_000
BODY = b"\xc6" + (LARGE - 5).to_bytes(4, "big") + bytes(LARGE - 5)  # of so many bytes, as MessagePack


def stuck(node: SimNode) -> tuple[list[Any], asyncio.Event]:
    """Handlers that do not end before the event."""
    begun: list[Any] = []
    end = asyncio.Event()

    @node.node.on_message
    async def take(message: Any) -> None:
        begun.append(message)
        await end.wait()

    @node.node.on("ask")
    async def answer(request: Any) -> None:
        begun.append(request)
        await end.wait()

    return begun, end


@pytest.mark.parametrize("kind", ["message", "question"])
def test_bodies_at_work_are_bounded_in_bytes(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    a, b = start(2)
    delivery = inside.delivery(b.node)
    shares = delivery.held_for_messages if kind == "message" else delivery.held
    inside.put(shares, max=40 * LARGE)
    begun, end = stuck(b)
    for number in range(50):
        message = Send(BODY) if kind == "message" else Question(number + 1, "ask", 60_000, BODY)
        inside.receive(inside.delivery(b.node), a.node.id, message)
    world.run_for(0.1)
    assert len(begun) == 20 and shares.size == shares.of(a.node.id) == 20 * LARGE
    assert kind == "question" or b.node.dropped == {"handlers_busy": 30}
    for number in range(3):  # another one finds room
        message = Send(BODY) if kind == "message" else Question(number + 1, "ask", 60_000, BODY)
        inside.receive(delivery, b.node.id, message)
    world.run_for(0.1)
    assert len(begun) == 23
    end.set()
    world.run_for(5.0)
    assert shares.size == 0


def test_letters_that_wait_are_bounded_in_bytes(world: World, start: Start) -> None:
    a, b = start(2)
    _, end = stuck(b)
    there = inside.inbox(b.node)
    for number in range(1, 1000):
        inside.receive(there, a.node.id, Post(b"x" * 8, number, 0, BODY))
    assert inside.held(there).size <= inbox.BYTES_MAX // 2 and len(inside.senders(there)[a.node.id].queue) <= 1
    for number in range(1, 60):
        inside.receive(there, a.node.id, Post(b"y" * 8, number, 1, BODY))
    world.run_for(0.1)
    assert 50 * LARGE < inside.held(there).size <= inbox.BYTES_MAX // 2
    end.set()
    world.run_for(5.0)
    assert inside.held(there).size == 0


def test_a_largest_body_always_finds_room() -> None:
    largest = BODY_BYTES_MAX + ABOUT_BYTES_MAX + 256
    assert largest < min(inbox.BYTES_LEAST, handlers.BYTES_LEAST) and handlers.STREAMED < handlers.BYTES_LEAST
