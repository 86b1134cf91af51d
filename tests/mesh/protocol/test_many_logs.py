"""A node that joins a space with many logs requests them in portions."""

from __future__ import annotations

from collections import deque
from random import Random
from unittest.mock import patch

from gossamer.mesh.base.messages import Have, Vector, Want
from gossamer.mesh.protocol.antientropy import AntiEntropy, AntiEntropyConfig
from gossamer.mesh.protocol.effects import Effect, Head, Held, LinkUp, Received, Send, Slot
from gossamer.mesh.protocol.logs import Logs
from gossamer.transport.base import MILLISECOND
from gossamer.transport.identity import NodeId, Origin

HUB = NodeId(b"h" * 32)
HEAD = Head(1, bytes(16))
SLOTS = [Slot("space", Origin(bytes([number]) * 40)) for number in range(50)]


def requested(effects: list[Effect]) -> list[Slot]:
    messages = [effect.message for effect in effects if isinstance(effect, Send)]
    return [Slot(message.stream, Origin(message.origin)) for message in messages if isinstance(message, Want)]


def test_a_log_that_waits_for_a_busy_neighbour_is_examined_only_when_its_turn_has_come() -> None:
    logs = Logs(len(SLOTS))
    repair = AntiEntropy(AntiEntropyConfig(asks_max=4), logs, Random(1), rtt_ns=lambda peer: MILLISECOND)
    logs.met(HUB)
    repair.handle(LinkUp(HUB, MILLISECOND), 0)
    vector = Vector([Have(slot.stream, slot.origin, HEAD.seq, HEAD.hash) for slot in SLOTS], whole=True)
    fetched = []
    with patch.object(Logs, "holders", autospec=True, side_effect=Logs.holders) as holders:
        open_requests = deque(requested(repair.handle(Received(HUB, vector), 0)))
        while open_requests:
            assert len(open_requests) <= 4
            slot = open_requests.popleft()
            fetched.append(slot)
            logs.held(slot, HEAD, HUB)
            open_requests += requested(repair.handle(Held(slot, 1, HEAD, HUB, 100), 0))
    assert fetched == SLOTS
    assert holders.call_count == len(SLOTS)
