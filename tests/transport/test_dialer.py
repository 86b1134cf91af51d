"""Whom a dialer dials, where, when and how often: over the in-memory transport and in virtual time."""

from __future__ import annotations

import pytest

from gossamer.transport.base import Hint, Lane
from gossamer.transport.config import DialerConfig
from gossamer.transport.identity import Identity
from tests import inside
from tests.transport.memory_network import Net, Node


def test_a_wish_is_granted_at_once() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b)
    assert net.env.run_until(net.linked, within=1) < 0.01
    assert a.diary == [("up", "b")] and b.diary == [("up", "a")]


def test_one_wrong_address_among_three_costs_a_stagger() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    net.network.add_host("hole")
    net.network.partition("ha", "hole")
    a.wish(b, "hole:7", "hb:9", b.address)
    assert net.env.run_until(net.linked, within=1) < 0.2


def test_a_bootstrap_address_is_tried_until_somebody_answers_and_rests_then() -> None:
    net = Net()
    a = Node(net, "a")
    net.network.add_host("hb")
    a.dialer.hint(Hint("bootstrap", ("hb:7",)))
    net.env.run_for(100)
    b = Node(net, "b")
    assert net.env.run_until(net.linked, within=31) > 0
    net.env.run_for(100)
    assert a.diary == [("up", "b")]
    assert a.dialer.explain()[0]["resolved"] == str(b.id)


def test_a_bootstrap_address_where_another_node_lives_now() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.dialer.hint(Hint("bootstrap", (b.address,)))
    net.env.run_until(net.linked, within=1)
    b.kill()
    b.identity = Identity(bytes([77]) * 32, net.suite)
    net.names[b.id] = "b"
    b.boot()
    net.env.run_until(net.linked, within=5)


def test_a_lost_peer_is_dialled_at_once_and_a_refusal_is_told() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    b.kill()
    assert net.env.run_until(lambda: bool(a.unreached), within=1) < 0.01
    assert a.diary == [("up", "b"), ("closed", "b")] and a.unreached[0] == (b.id, True)
    net.env.run_for(600)
    dials = len(a.unreached)
    assert 30 < dials < 80  # for ever, with back-off
    b.boot()
    net.env.run_until(net.linked, within=31)


def test_a_dead_process_is_told_at_once_though_another_address_of_it_leads_nowhere() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    net.network.partition("ha", "hole")
    a.wish(b, "hole:7", b.address)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    b.kill()
    assert net.env.run_until(lambda: bool(a.unreached), within=1) < 0.1
    assert a.unreached == [(b.id, True)]
    net.env.run_for(4.5)
    assert len(a.unreached) <= 2  # once for the round, not again at its end


@pytest.mark.parametrize("dialer", ["a", "b"])
def test_a_dying_process_that_still_answers_is_looked_at_again_before_a_verdict(dialer: str) -> None:
    """Seen on a real host: links close first, the listener's backlog a moment later. So too for who had dialled us: of
    these a third were suspected for 1.4 s, where a look more tells at once."""
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    if dialer == "a":
        a.wish(b)
    else:
        b.wish(a)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    inside.listeners(net.network)[("hb", 7)].on_conduit = lambda conduit: conduit.close()
    b.dialer.close()
    net.env.run_until(lambda: not a.dialer.links, within=1)
    a.wish(b)  # as membership does when a link is lost
    net.env.run_for(0.02)
    assert not a.unreached
    b.kill()
    assert net.env.run_until(lambda: bool(a.unreached), within=1) < 0.1
    assert a.unreached == [(b.id, True)]


def test_fresh_news_is_tried_before_addresses_that_failed() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    holes = tuple(f"hole{n}:1" for n in range(20))
    for hole in holes:
        net.network.partition("ha", hole[:-2])
    b.kill()
    a.wish(b, *holes[:10])
    a.wish(b, *holes[10:])
    net.env.run_for(30)
    b.boot()
    a.wish(b)
    assert net.env.run_until(net.linked, within=6) < 4.5  # at most until the round under way has a dial to spare
    assert len(a.dialer.explain()[0]["addresses"]) == 16


def test_a_stale_door_of_a_living_host_is_no_refusal() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b, "hb:6", b.address)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    net.network.reset("ha", "hb")
    net.env.run_until(net.linked, within=1)
    assert not a.unreached


def test_a_wish_leaves_the_queue_of_hints() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    for n in range(20):
        net.network.partition("ha", f"hole{n}")
        a.dialer.hint(Hint("mdns", (f"hole{n}:1",), Identity(n.to_bytes(32, "big"), net.suite).id))
    net.env.run_for(0.1)
    a.dialer.hint(Hint("mdns", (b.address,), b.id))
    net.env.run_for(0.1)
    assert not a.dialer.links  # it waits behind twelve that lead nowhere
    a.wish(b)
    assert net.env.run_until(net.linked, within=1) < 0.01


def test_silence_is_not_a_refusal() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    net.network.partition("ha", "hb")
    a.wish(b)
    net.env.run_for(20)
    assert a.unreached and not any(refused for _, refused in a.unreached)


def test_redial_does_not_wait_for_the_back_off() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    b.kill()
    a.wish(b)
    net.env.run_for(300)
    b.boot()
    a.dialer.redial(b.id)
    assert net.env.run_until(net.linked, within=1) < 0.01


def test_a_live_hint_wakes_a_peer_in_back_off() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    b.kill()
    a.wish(b)
    net.env.run_for(300)
    b.boot()
    a.dialer.hint(Hint("scout", (b.address,), b.id))
    assert net.env.run_until(net.linked, within=1) < 0.6


def test_ones_own_address_in_the_list_does_no_harm() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    for node in (a, b):
        node.dialer.hint(Hint("bootstrap", (a.address, b.address)))
    net.env.run_until(net.linked, within=1)
    net.env.run_for(100)
    assert {each.reason for each in a.refused} == {"selfie"} and len(a.refused) == 1


def test_close_ends_everything_and_tells() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b)
    net.env.run_until(net.linked, within=1)
    a.dialer.links[b.id].try_send(Lane.CONTROL, b"bye")
    a.dialer.close()
    net.env.run_for(60)
    assert a.diary == [("up", "b"), ("left", "b")] and b.diary == [("up", "a"), ("closed", "a")]
    assert not inside.conduits(net.network)


def test_an_evicted_peer_is_not_dialled_back_by_a_hint() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.dialer.hint(Hint("scout", (b.address,), b.id))
    net.env.run_until(net.linked, within=1)
    a.dialer.links[b.id].close("evicted")
    net.env.run_for(1)
    a.dialer.hint(Hint("scout", (b.address,), b.id))
    net.env.run_for(30)
    assert not a.dialer.links
    a.wish(b)  # but by a wish
    net.env.run_until(net.linked, within=1)


def test_a_hint_about_a_node_whose_links_the_overlay_chooses_dials_nobody() -> None:
    """Above a full mesh everybody hears of everybody: a dial for each hint is a storm, and most links are let go."""
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    inside.put(a.dialer, is_served=lambda member: member == b.id)
    a.dialer.hint(Hint("scout", (b.address,), b.id))
    net.env.run_for(10)
    assert not a.diary and not b.diary
    a.wish(b)
    assert net.env.run_until(net.linked, within=1) < 0.01


def test_of_many_hints_at_once_a_few_are_followed_and_the_others_wait_for_news() -> None:
    """A large mesh starts: who is known as a member a moment later needs no dial, and who is not gets one."""
    net, config = Net(), DialerConfig()
    a, member, stranger = Node(net, "a"), Node(net, "b"), Node(net, "c")
    others = [Node(net, f"n{number}") for number in range(config.hinted_dials_max)]
    for each in (*others, member, stranger):
        a.dialer.hint(Hint("scout", (each.address,), each.id))
    net.env.run_for(0.02)
    assert {*a.dialer.links} == {each.id for each in others[: config.crowd_dials]}
    inside.put(a.dialer, is_served=lambda node: node == member.id)
    net.env.run_for(0.1)
    assert {*a.dialer.links} == {each.id for each in (*others, stranger)}


def test_as_many_hints_as_a_full_mesh_has_members_are_all_followed_at_once() -> None:
    net = Net()
    a, *others = [Node(net, f"n{number}") for number in range(DialerConfig().hinted_dials_max)]
    for each in others:
        a.dialer.hint(Hint("scout", (each.address,), each.id))
    assert net.env.run_until(lambda: len(a.dialer.links) == len(others), within=1) < 0.01
