"""Routes are kept until something changes: beside them, the same question asked anew each time."""

from __future__ import annotations

from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.protocol.effects import Slot
from gossamer.mesh.protocol.hyparview import HyParView, HyParViewConfig
from gossamer.mesh.protocol.members import MemberChanged, State
from gossamer.mesh.protocol.routes import Routes
from gossamer.transport.identity import NodeId, Origin

NODES = [NodeId(bytes([number]) * 32) for number in range(1, 20)]
SLOTS = [Slot(stream, Origin(node + bytes(8))) for node in NODES[:4] for stream in ("main", "\0topic")]


@settings(max_examples=60, deadline=None)
@given(rng=st.randoms(use_true_random=False), members=st.sampled_from([5, 19]))
def test_a_kept_route_is_what_would_be_found_now(rng: Random, members: int) -> None:
    overlay = HyParView(NODES[0], HyParViewConfig(), Random(1))
    for node in NODES[1:members]:
        overlay.handle(MemberChanged(node, None, State.ALIVE, ()), 0)
    routes = Routes(NODES[0], overlay, first_links=2, origins_max=4)

    def act() -> None:
        peer, slot = rng.choice(NODES[1:members]), rng.choice(SLOTS)
        if peer not in overlay.links:
            overlay.links[peer] = None
            routes.linked(peer)
            return
        match rng.randrange(8):
            case 0:
                del overlay.links[peer]
                routes.lost(peer)
            case 1:
                routes.missed(peer, slot)
            case 2:
                routes.caught_up(peer, slot)
            case 3:
                routes.listens(peer, rng.choice([b"", None, slot.origin.node]))
            case 4:
                routes.compared(peer)
            case 5:
                routes.fork(slot.origin)
            case 6:
                state = rng.choice([State.ALIVE, State.DOWN])
                overlay.handle(MemberChanged(peer, State.ALIVE, state, ()), 0)
            case _:
                routes.set(slot.origin, peer, rng.random() < 0.5)

    for _ in range(80):
        act()
        kept = [routes.to(slot) for slot in SLOTS[:4]]
        assert kept == [routes.find(slot) for slot in SLOTS[:4]]


def test_a_first_frame_goes_by_few_links_though_a_second_copy_came_while_it_was_verified() -> None:
    overlay = HyParView(NODES[0], HyParViewConfig(), Random(1))
    routes = Routes(NODES[0], overlay, first_links=3, origins_max=4)
    for node in NODES[1:]:
        overlay.handle(MemberChanged(node, None, State.ALIVE, ()), 0)
    for peer in NODES[5:15]:
        overlay.links[peer] = None
        routes.linked(peer)
    routes.set(SLOTS[2].origin, NODES[5], False)
    eager, _ = routes.to(SLOTS[2])
    assert 2 <= len(eager) <= 3
    assert NODES[5] not in eager
