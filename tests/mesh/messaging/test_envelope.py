"""A message shows its time, ttl and priority."""

from __future__ import annotations

import time
from contextlib import aclosing
from typing import Any

import pytest

from gossamer import Message, NodeId
from gossamer.mesh.control.requests.message_requests import Tap
from gossamer.mesh.messaging.content.metadata import Context, Envelope, read_about
from gossamer.sim import World


@pytest.mark.parametrize(
    "options", [None, {}, {"ttl": 5, "priority": "low"}, {"ack": True, "priority": "high"}, {"durable": True, "ttl": 9}]
)
def test_a_handler_and_a_tap_see_how_a_message_was_sent(options: Any) -> None:
    with World(seed=1) as world:
        sender, receiver = world.spawn(2)
        received: list[Message[Any]] = []
        receiver.node.on_message(lambda message: received.append(message))

        async def tap() -> Any:
            async with aclosing(Tap().items(receiver.node)) as items:
                return await anext(items)

        async def send() -> float:
            now = time.time()
            await (sender.node.broadcast("hi") if options is None else sender.node.send("n2", "hi", **options))
            return now

        tapped = world.start_in(receiver, tap())
        world.run_for(2)
        sent_at = world.run_in(sender, send())
        world.run_for(1)
        (message,) = received
        expected = {"body": "hi", "ttl": None, "priority": "normal", **(options or {})}
        assert message.time.timestamp() == pytest.approx(sent_at, abs=0.002)
        for field in ("body", "ttl", "priority"):
            assert getattr(message, field) == tapped.result()[field] == expected[field]


def test_an_envelope_has_fixed_bytes_and_counts_only_for_its_sender() -> None:
    about = bytes.fromhex("81 a473656e74 94 c40461616161 cd03e8 cb4014000000000000 a36c6f77")
    assert Context(envelope=Envelope(b"aaaa", 1000, 5.0, "low")).about == about
    own, copied = (Message(1, NodeId(key * 32), context=read_about(about)) for key in (b"a", b"b"))
    assert (own.ttl, copied.ttl, copied.time) == (5.0, None, None)
