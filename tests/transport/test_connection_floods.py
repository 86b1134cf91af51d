"""Many at the door, many to dial, some not welcome: bounds hold, and honest nodes get through."""

from __future__ import annotations

from gossamer.transport.base import MILLISECOND, Conduit, DialFailed, Hint
from gossamer.transport.config import DialerConfig
from gossamer.transport.identity import Identity
from gossamer.transport.memory import MemoryTransport
from gossamer.transport.mesh_keys import admission
from tests import inside
from tests.transport.memory_network import Net, Node


def test_a_stranger_with_many_names_is_a_few_lines() -> None:
    net = Net()
    a = Node(net, "a")
    other = admission("other", secret=None, open=True)
    for n in range(100):
        Node(net, f"n{n}", mesh=other, key=100 + n)
        liar = net.nodes[f"n{n}"]
        liar.env.transport = MemoryTransport(net.network, "evil")
        liar.dialer.hint(Hint("bootstrap", (a.address,)))
        net.env.run_for(0.01)
    assert len(a.refused) == 16 and a.dialer.refused["wrong-mesh"] >= 100


def test_outsiders_are_told_of_once_and_not_hammered() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b", mesh=admission("other", secret=None, open=True))
    dials = 0
    listen = b.dialer.accept

    def count(conduit: Conduit) -> None:
        nonlocal dials
        dials += 1
        listen(conduit)

    inside.listeners(net.network)[("hb", 7)].on_conduit = count
    a.dialer.hint(Hint("bootstrap", (b.address,)))
    net.env.run_for(300)
    assert [each.reason for each in a.refused] == ["wrong-mesh"] == [each.reason for each in b.refused]
    assert 3 <= dials <= 6
    assert a.dialer.explain()[0]["addresses"][0]["outcome"] == "wrong-mesh"


def test_denied_peers_are_cut_silently_and_come_back() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b)
    b.wish(a)
    net.env.run_until(net.linked, within=1)
    a.dialer.deny({b.id})
    b.dialer.deny({a.id})
    net.env.run_for(60)
    assert not a.dialer.links and not b.dialer.links and not a.refused and not b.refused
    assert not any(refused for _, refused in a.unreached + b.unreached)
    a.dialer.deny(set())
    b.dialer.deny(set())
    net.env.run_until(net.linked, within=1)


def test_three_hundred_half_open_connections_keep_nobody_out() -> None:
    net = Net(delay_ms=2)
    a, b = Node(net, "a"), Node(net, "b")
    net.network.add_host("evil")
    held: list[Conduit] = []
    evil = MemoryTransport(net.network, "evil")

    def keep(outcome: Conduit | DialFailed) -> None:
        assert not isinstance(outcome, DialFailed)
        held.append(outcome)

    for _ in range(300):
        evil.dial(a.address, keep, 1000 * MILLISECOND)
    net.env.run_until(lambda: len(held) == 300, within=1)
    assert a.dialer.counts["half_open"] <= 16
    b.wish(a)
    assert net.env.run_until(net.linked, within=1) < 0.1
    net.env.run_for(6)
    assert a.dialer.counts["half_open"] == 0
    assert len(a.refused) <= 1  # one line, not three hundred


def test_an_honest_node_on_the_same_host_as_a_flood_gets_in() -> None:
    net = Net(delay_ms=2)
    a, b = Node(net, "a"), Node(net, "b")
    for _ in range(300):
        b.env.transport.dial(a.address, lambda outcome: None, 1000 * MILLISECOND)
    net.env.run_for(0.5)
    b.wish(a)
    assert net.env.run_until(net.linked, within=1) < 0.1


def test_the_table_is_bounded_and_wishes_are_not_the_ones_to_go() -> None:
    net = Net(config=DialerConfig(candidates_max=20))
    a, b = Node(net, "a"), Node(net, "b")
    b.kill()
    a.wish(b)
    for n in range(200):
        a.dialer.hint(Hint("scout", (f"h{n}:1",), Identity(n.to_bytes(32, "big"), net.suite).id))
    assert len(a.dialer.explain()) == 20 and a.dialer.counts["candidates_dropped"] == 181
    b.boot()
    net.env.run_until(net.linked, within=31)


def test_at_most_sixteen_dials_and_wishes_go_first() -> None:
    net = Net()
    a, b = Node(net, "a"), Node(net, "b")
    for n in range(100):
        net.network.partition("ha", f"hole{n}")
        a.dialer.hint(Hint("mdns", (f"hole{n}:1", f"hole{n}:2"), Identity(n.to_bytes(32, "big"), net.suite).id))
    net.env.run_for(0.5)
    assert a.dialer.counts["dials"] == 12
    a.wish(b)
    assert net.env.run_until(net.linked, within=1) < 0.01
    net.env.run_for(900)  # 800 rounds of 4 s, 6 at a time
    assert a.dialer.counts["dials"] == 0 and len(a.dialer.explain()) == 1  # what nobody repeats is forgotten


def test_links_for_the_overlay_have_a_limit_too(monkeypatch) -> None:
    monkeypatch.setattr("gossamer.transport.dialing.dialer.OVERLAY_LINKS_EXTRA", 3)
    net = Net(config=DialerConfig(open_links_max=2))
    hub = Node(net, "hub")
    for number in range(8):
        Node(net, f"n{number}").wish(hub)
        net.env.run_for(1)
    assert len(hub.dialer.links) == 5
