"""Relays carry each message that a link carries."""

from __future__ import annotations

from typing import Any

import pytest

from gossamer.mesh.base.messages import (
    ABOUT_BYTES_MAX,
    BODY_BYTES_MAX,
    ENTRIES_MAX,
    TEXT_CHARS_MAX,
    Durable,
    Have,
    Holds,
    LinkMessage,
    Position,
    Relayed,
    Request,
)
from gossamer.mesh.base.wire import decode, encode
from gossamer.sim.world import SimNode, World
from gossamer.transport.identity import NodeId
from tests.mesh.messaging.conftest import Start

LARGEST = bytes(BODY_BYTES_MAX - 5)  # MessagePack adds five bytes
NAME = "𝄞" * TEXT_CHARS_MAX
KEY = "𝄞" * 128


@pytest.mark.parametrize(
    "message",
    [
        Request(1 << 62, NAME, 1 << 62, bytes(BODY_BYTES_MAX), bytes(ABOUT_BYTES_MAX), 1 << 62),
        Durable(1, [Have("s" * 128, bytes(40), 1 << 41, bytes(16))] * ENTRIES_MAX),
        Holds("s", 1, True, True, False, 1, [Position(bytes(40), 1 << 41, bytes(16), 1 << 41)] * ENTRIES_MAX),
    ],
    ids=lambda message: type(message).__name__,
)
def test_a_box_holds_the_largest_messages(message: LinkMessage) -> None:
    relayed = Relayed(bytes(32), bytes(32), 1, 1, bytes(24) + encode(message) + bytes(16))
    assert decode(NodeId(bytes(32)), encode(relayed)) == relayed


def ask(world: World, caller: SimNode, receiver: SimNode, body: bytes) -> Any:
    receiver.node.on(NAME)(lambda request: len(request.body))
    return world.run(caller.node.request(receiver.node.id, NAME, body, key=KEY))


def test_the_largest_body_is_relayed_with_a_long_name_and_key(world: World, start: Start) -> None:
    caller, receiver, _ = start(3)
    with world.partition([caller], [receiver]):
        world.run_for(30.0)
        assert ask(world, caller, receiver, LARGEST) == len(LARGEST)
