"""Relays carry each message that a link carries, and send no member of 0.4 more than it accepts."""

from __future__ import annotations

from typing import Any

import pytest

from mesh import NotReached
from mesh.base.messages import (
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
from mesh.base.wire import decode, encode
from mesh.protocol import record
from mesh.transport.base import Lane
from mesh.transport.identity import NodeId
from sim.scenarios.split import everybody_sees_everybody
from sim.world import SimNode, World
from tests import inside
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_relay import eavesdrop

BOX_BYTES_MAX_OF_0_4 = 263_168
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


def with_member_of_0_4(world: World, old: str) -> list[SimNode]:
    nodes = []
    for name in ("caller", "receiver", "relay"):
        with pytest.MonkeyPatch.context() as patch:
            if name == old:
                patch.setattr(record, "PROTOCOL_VERSION", 3)
            nodes += world.spawn(names=[name])
            world.run_until(everybody_sees_everybody, within=10.0)
    return nodes


@pytest.mark.parametrize("old", ["receiver", "relay"])
def test_a_caller_gets_an_error_for_what_0_4_would_reject(world: World, old: str) -> None:
    caller, receiver, relay = with_member_of_0_4(world, old)
    heard = eavesdrop(relay)
    with world.partition([caller], [receiver]), pytest.MonkeyPatch.context() as patch:
        patch.setattr(record, "PROTOCOL_VERSION", 3)  # for the records that refute suspicions
        world.run_for(30.0)
        with pytest.raises(NotReached, match="too large"):
            ask(world, caller, receiver, LARGEST)
        assert ask(world, caller, receiver, LARGEST[:-1000]) == len(LARGEST) - 1000
    assert max(len(message.box) for message in heard) <= BOX_BYTES_MAX_OF_0_4


def test_a_relay_does_not_forward_what_0_4_would_blame_it_for(world: World) -> None:
    caller, receiver, relay = with_member_of_0_4(world, "receiver")
    heard = eavesdrop(receiver)
    large = Relayed(receiver.node.id, caller.node.id, 1, 8, bytes(BOX_BYTES_MAX_OF_0_4 + 1))
    inside.links(caller.node)[relay.node.id].try_send(Lane.DIRECT, encode(large))
    world.run_for(1.0)
    assert not heard
    assert relay.node.dropped == {"no way on": 1}
