"""What a relay above a full mesh does with frames that come close together, or twice."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.base.messages import Graft, IHave, Listen, Prune
from gossamer.mesh.protocol.effects import (
    Effect,
    Head,
    Held,
    Implied,
    LinkUp,
    Push,
    Received,
    Repeated,
    Send,
    SetTimer,
    Slot,
    TimerFired,
)
from gossamer.mesh.protocol.hyparview import HyParView, HyParViewConfig
from gossamer.mesh.protocol.logs import Logs
from gossamer.mesh.protocol.members import MemberChanged, State
from gossamer.mesh.protocol.plumtree import BURST_LOGS, IHAVE, RELAY, Plumtree, PlumtreeConfig
from gossamer.transport.base import MILLISECOND, SECOND
from gossamer.transport.identity import NodeId, Origin

NODES = [NodeId(bytes([number]) * 32) for number in range(1, 41)]
ME, SOURCE, ONE, OTHER = NODES[:4]


class Relay:
    """The broadcast of one node of twenty, linked to three."""

    def __init__(self, members: int = 20) -> None:
        self.logs, overlay = Logs(100), HyParView(ME, HyParViewConfig(), Random(1))
        self.tree = Plumtree(ME, PlumtreeConfig(), self.logs, overlay, rtt_ns=lambda peer: MILLISECOND)
        for node in NODES[1:members]:
            overlay.handle(MemberChanged(node, None, State.ALIVE, ()), 0)
        for peer in (SOURCE, ONE, OTHER):
            self.logs.met(peer)
            overlay.handle(LinkUp(peer, MILLISECOND), 0)
            self.tree.handle(LinkUp(peer, MILLISECOND), 0)

    def get(self, author: int, now: int) -> list[Effect]:
        """The first frame of a log comes from ``SOURCE``."""
        slot, head = slot_of(author), Head(1, bytes(16))
        self.logs.held(slot, head, SOURCE)
        return self.tree.handle(Held(slot, 1, head, SOURCE, 100), now)


def slot_of(author: int) -> Slot:
    return Slot("space", Origin.of(NODES[author], bytes(8)))


def pushed(effects: list[Effect]) -> list[tuple[Slot, set[NodeId]]]:
    return [(each.held.slot, set(each.peers)) for each in effects if isinstance(each, Push)]


def test_a_frame_after_a_quiet_moment_goes_on_at_once_and_those_behind_it_together() -> None:
    relay = Relay()
    assert pushed(relay.get(10, SECOND)) == [(slot_of(10), {ONE, OTHER})]
    assert not pushed(relay.get(11, SECOND + 1)) and not pushed(relay.get(12, SECOND + 2))
    together = pushed(relay.tree.handle(TimerFired(RELAY), SECOND + MILLISECOND))
    assert together == [(slot_of(11), {ONE, OTHER}), (slot_of(12), {ONE, OTHER})]


def test_a_peer_that_brought_a_frame_meanwhile_is_not_sent_it() -> None:
    relay = Relay()
    relay.get(10, SECOND)
    relay.get(11, SECOND + 1)
    relay.tree.handle(Repeated(ONE, slot_of(11), 1), SECOND + 2)
    assert pushed(relay.tree.handle(TimerFired(RELAY), SECOND + MILLISECOND)) == [(slot_of(11), {OTHER})]


def test_copies_that_cross_on_a_link_need_no_prune_and_a_later_copy_does() -> None:
    relay, slot = Relay(), slot_of(10)
    assert pushed(relay.get(10, SECOND)) == [(slot, {ONE, OTHER})]
    assert relay.tree.handle(Repeated(ONE, slot, 1), 2 * SECOND) == []
    assert relay.tree.routes.to(slot)[0] == (SOURCE, OTHER), "and the other end does the same"
    assert relay.tree.handle(Repeated(ONE, slot, 2), 3 * SECOND) == [Send(ONE, Prune(slot.origin))]


@pytest.mark.parametrize("is_graft", [False, True])
@pytest.mark.parametrize("is_applied", [False, True])
def test_a_parent_that_is_overtaken_is_pruned_for_a_graft_and_not_for_repair(is_graft: bool, is_applied: bool) -> None:
    """Repair asked for a frame that was on its way. The parent's copy came second, so the next frame had no way."""
    relay, slot = Relay(), slot_of(10)
    relay.tree.routes.set(slot.origin, ONE, False)
    relay.logs.ask(SOURCE, slot, 1, 0, is_graft=is_graft)
    if is_applied:
        relay.get(10, SECOND)
    prune = [Send(ONE, Prune(slot.origin))]
    assert relay.tree.handle(Repeated(ONE, slot, 1), 2 * SECOND) == (prune if is_graft else [])
    assert relay.tree.handle(Repeated(ONE, slot, 2), 3 * SECOND) == prune


@pytest.mark.parametrize("comes", [False, True])
def test_a_cause_that_is_missing_is_asked_of_who_sent_its_effect_unless_it_comes_by_itself(comes: bool) -> None:
    relay, slot = Relay(), slot_of(10)
    (timer,) = relay.tree.handle(Implied(ONE, slot, 1), SECOND)
    if comes:
        relay.get(10, SECOND + 1)
    asked = relay.tree.handle(TimerFired(timer.key), SECOND + timer.after_ns)
    assert asked == ([] if comes else [Send(ONE, Graft("space", slot.origin, 0))])


def test_in_a_full_mesh_a_missing_cause_comes_from_its_author() -> None:
    assert Relay(members=12).tree.handle(Implied(ONE, slot_of(10), 1), SECOND) == []


@pytest.mark.parametrize(
    ("members", "writers", "pause_ms"), [(40, BURST_LOGS, 600), (40, BURST_LOGS - 1, 150), (32, BURST_LOGS, 150)]
)
def test_where_many_of_many_write_announcements_are_rarer(members: int, writers: int, pause_ms: int) -> None:
    relay = Relay(members)
    relay.tree.handle(Received(ONE, Listen(True, b"")), 0)
    for author in range(10, 10 + writers + 1):
        relay.tree.routes.set(slot_of(author).origin, ONE, False)
    for author in range(10, 10 + writers):
        relay.get(author, SECOND)
    (told,) = relay.tree.handle(TimerFired(IHAVE), 2 * SECOND)
    assert isinstance(told.message, IHave) and len(told.message.entries) == writers
    assert SetTimer(IHAVE, pause_ms * MILLISECOND) in relay.get(10 + writers, 2 * SECOND)
