"""Whoever dials whom, whatever the weather: one link a pair in the end, and nothing left over."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.transport.base import Hint
from gossamer.transport.memory import MemoryConduit
from tests import inside
from tests.transport.memory_network import Net, Node


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 10_000), delay=st.sampled_from([0, 1, 5, 40]), gap=st.integers(0, 60))
def test_crossed_dials_end_in_one_link_without_churn(seed: int, delay: int, gap: int) -> None:
    net = Net(seed, delay_ms=delay)
    a, b = Node(net, "a"), Node(net, "b")
    a.wish(b, b.address)
    net.env.run_for(gap / 1000)
    b.wish(a, a.address)
    net.env.run_until(net.linked, within=3)
    net.env.run_for(30)
    assert net.linked()
    assert a.diary == [("up", "b")] and b.diary == [("up", "a")]


@settings(max_examples=25, deadline=None)
@given(seed=st.integers(0, 10_000), delay=st.sampled_from([0, 3, 30]))
def test_all_dialling_all_ends_in_one_link_a_pair(seed: int, delay: int) -> None:
    net = Net(seed, delay_ms=delay)
    for name in "abcde":
        Node(net, name)
    for one in net.nodes.values():
        for other in net.nodes.values():
            if other is not one:
                one.dialer.hint(Hint("scout", (other.address,), other.id))
                one.wish(other)
        one.dialer.hint(Hint("bootstrap", ("ha:7", "hb:7")))
    net.env.run_until(net.linked, within=5)
    net.env.run_for(60)
    assert net.linked()


@pytest.mark.parametrize(("dialler", "other"), ["ab", "ba"])
def test_a_peer_that_lost_power_is_not_locked_out_by_its_half_open_link(dialler: str, other: str) -> None:
    net = Net()
    for name in "ab":
        Node(net, name)
    one, two = net.nodes[dialler], net.nodes[other]
    one.wish(two)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    net.network.partition("ha", "hb")  # the power goes: no end is seen
    for conduit in list(inside.conduits(net.network)):
        net.network.forget(conduit)
        inside.queue(conduit).clear()
    inside.listeners(net.network).pop((one.host, 7))
    net.network.heal("ha", "hb")
    one.boot()
    one.wish(two)
    assert net.env.run_until(net.linked, within=5) < 0.01
    assert two.diary == [("up", one.name), ("replaced", one.name), ("up", one.name)]


def test_a_larger_key_whose_link_broke_unseen_by_the_smaller_gets_a_new_one() -> None:
    net = Net()
    small, large = sorted((Node(net, "a"), Node(net, "b")), key=lambda node: node.id)
    small.wish(large)
    net.env.run_until(net.linked, within=1)
    net.env.run_for(10)
    conduit = inside.conduit(large.dialer.links[small.id])
    inside.closed(conduit)("reset")
    inside.queue(conduit).clear()
    large.wish(small)
    net.env.run_until(net.linked, within=2)
    assert small.diary[-2:] == [("replaced", large.name), ("up", large.name)]


def test_the_same_seed_sends_the_same_bytes_at_the_same_moments(monkeypatch: pytest.MonkeyPatch) -> None:
    wire: list[tuple[int, str, bytes]] = []
    send = MemoryConduit.send

    def heard(conduit: MemoryConduit, message: bytes) -> None:
        wire.append((net.env.mono(), conduit.host, message))
        send(conduit, message)

    monkeypatch.setattr(MemoryConduit, "send", heard)
    runs = []
    for seed in (3, 3, 4):
        net = Net(seed, delay_ms=5)
        for name in "abc":
            Node(net, name)
        for one in net.nodes.values():
            for other in net.nodes.values():
                one.wish(other)
        net.env.run_for(20)
        net.nodes["c"].kill()
        net.env.run_for(20)
        net.nodes["c"].boot()
        net.nodes["a"].dialer.deny({each.id for each in net.nodes.values()})
        net.env.run_for(20)
        runs.append(wire[:])
        wire.clear()
    assert runs[0] == runs[1] != runs[2] and len(runs[0]) > 20


@settings(max_examples=25, deadline=None)
@given(seed=st.integers(0, 1_000_000), delay=st.sampled_from([0, 2, 20, 100]))
def test_after_any_weather_each_pair_has_one_link_and_nothing_is_left_over(seed: int, delay: int) -> None:
    """Resets, kills, restarts, cuts and heals at random moments; then quiet."""
    net = Net(seed, delay_ms=delay)
    rng, names = net.env.rng("weather"), "abcd"
    dead: list[Node] = []
    cuts: list[tuple[str, str]] = []

    def wish_all(node: Node) -> None:
        for other in net.nodes.values():
            if other is not node:
                node.wish(other)

    for name in names:
        Node(net, name)
    for node in net.nodes.values():
        wish_all(node)
    for _ in range(40):
        net.env.run_for(rng.choice([0, 0.001, 0.01, 0.1, 1, 6]))
        one, other = rng.sample(names, 2)
        match rng.choice(["reset", "kill", "boot", "cut", "heal", "redial"]):
            case "reset":
                net.network.reset(f"h{one}", f"h{other}")
            case "kill" if net.nodes[one] not in dead:
                net.nodes[one].kill()
                dead.append(net.nodes[one])
            case "boot" if dead:
                dead[0].boot()
                wish_all(dead.pop(0))
            case "cut":
                net.network.partition(f"h{one}", f"h{other}")
                cuts.append((f"h{one}", f"h{other}"))
            case "heal" if cuts:
                net.network.heal(*cuts.pop(0))
            case "redial":
                net.nodes[one].dialer.redial(net.nodes[other].id)
    for pair in cuts:
        net.network.heal(*pair)
    for node in dead:
        node.boot()
        wish_all(node)
    net.env.run_until(net.linked, within=40)
    net.env.run_for(90)
    assert net.linked()
    for node in net.nodes.values():
        dialer = node.dialer
        assert dialer.counts["dials"] == dialer.counts["half_open"] == len(inside.committed(dialer)) == 0
        assert not any(row["dialing"] for row in dialer.explain())
