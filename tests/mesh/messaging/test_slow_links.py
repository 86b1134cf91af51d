"""On a slow network, a link lives for as long as bytes arrive, and a stop knows what has arrived."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from random import Random
from typing import Any

import pytest

from gossamer.mesh.base.errors import AnswerLost
from gossamer.mesh.core.config import NodeConfig
from gossamer.mesh.core.links import RECEIPT, Links
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.protocol.hyparview import HyParViewConfig
from gossamer.mesh.protocol.stack import StackConfig
from gossamer.sim.world import SimNode, World
from gossamer.transport.config import DialerConfig
from tests import inside
from tests.mesh.messaging.conftest import Start

LARGE = Random(0).randbytes(250_000)
TIMEOUT_S = 600.0


def serve(member: SimNode) -> None:
    member.node.on("size")(lambda request: len(request.body))
    member.node.on("large")(lambda request: LARGE)
    member.node.on_message(lambda message: None)


async def large_request(node: Any, peer: str) -> None:
    assert await node.request(peer, "size", LARGE, timeout=TIMEOUT_S) == len(LARGE)


async def large_answer(node: Any, peer: str) -> None:
    assert await node.request(peer, "large", timeout=TIMEOUT_S) == LARGE


async def small_messages(node: Any, peer: str) -> None:
    for _ in range(1000):
        await node.send(peer, bytes(400))
    assert await node.request(peer, "size", b"", timeout=TIMEOUT_S) == 0


any_transfer = pytest.mark.parametrize("transfer", [large_request, large_answer, small_messages])
any_rate = pytest.mark.parametrize("rate", [3_000, 20_000, 100_000])


def watch_link(one: SimNode, other: SimNode) -> Callable[[], bool]:
    """Return a function that checks whether both ends still have their present link."""

    def ends() -> tuple[object, object]:
        return inside.links(one.node).get(other.node.id), inside.links(other.node).get(one.node.id)

    before = ends()
    assert None not in before
    return lambda: ends() == before


def link_on_demand(world: World) -> tuple[SimNode, SimNode]:
    """Start a mesh with few links, and return two nodes that have just opened one on demand."""
    overlay = HyParViewConfig(full_members_max=3, active_min=2, active_max=3, links_max=4)
    config = NodeConfig(stack=StackConfig(hyparview=overlay), dialer=DialerConfig(cached_idle_s=5.0))
    nodes = world.spawn(7, config=config)
    world.run_for(15.0)
    a, b = next((a, b) for a, b in combinations(nodes, 2) if b.node.id not in inside.links(a.node))
    serve(b)
    world.run_in(a, a.node.request(b.name, "size", b""))
    assert inside.links(a.node)[b.node.id].is_on_demand
    return a, b


@any_transfer
@any_rate
@pytest.mark.parametrize("size", [2, 4])
def test_a_neighbour_stays_linked(world: World, start: Start, transfer: Any, rate: int, size: int) -> None:
    a, b, *_ = start(size)
    serve(b)
    world.run_for(3.0)
    is_kept = watch_link(a, b)
    with world.bandwidth(rate):
        world.run_in(a, transfer(a.node, b.name))
    assert is_kept()
    if rate >= 100_000:
        assert not any(inside.runtime(end.node).facts.counts["member.suspect"] for end in (a, b))


@any_transfer
def test_a_link_on_demand_stays(world: World, transfer: Any) -> None:
    a, b = link_on_demand(world)
    is_kept = watch_link(a, b)
    with world.bandwidth(20_000, between=(a, b)):  # so the transfer outlasts ``cached_idle_s``
        world.run_in(a, transfer(a.node, b.name))
    assert is_kept()


@any_rate
@pytest.mark.parametrize("is_new", [False, True], ids=["write", "first fetch"])
def test_large_state_arrives_over_one_link(world: World, start: Start, rate: int, is_new: bool) -> None:
    (a,) = start(1)

    def write() -> None:
        for key in "xyz":
            a.node.register(key).set(LARGE)
            world.run_for(0.1)

    if is_new:
        write()
    world.bandwidth(rate)
    (b,) = start(1)
    is_kept = watch_link(a, b)
    if not is_new:
        write()
    world.run_until(lambda: all(b.node.register(key).value == LARGE for key in "xyz"), within=10 + 1_000_000 / rate)
    assert is_kept()


@pytest.mark.parametrize("fault", ["frozen", "cut", "cut towards it", "cut from it"])
def test_a_failure_during_a_transfer_is_noticed_within_three_seconds(world: World, start: Start, fault: str) -> None:
    a, b = start(2)
    serve(b)
    world.run_for(3.0)
    world.bandwidth(20_000)

    async def fail() -> None:
        with pytest.raises(AnswerLost):
            await large_request(a.node, b.name)

    request = world.start_in(a, fail())
    world.run_for(5.0)
    assert not request.done()
    begin = {
        "frozen": b.pause,
        "cut": lambda: world.partition([a], [b]),
        "cut towards it": lambda: world.one_way(a, b),
        "cut from it": lambda: world.one_way(b, a),
    }
    with begin[fault]():
        world.run_until(request.done, within=3.0)


# -- a stop ------------------------------------------------------------------------------------------------------------


def warnings(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [message for message in caplog.messages if message.startswith("this node stops")]


def listen(receiver: SimNode) -> list[object]:
    received: list[object] = []
    receiver.node.on_message(lambda message: received.append(message))
    return received


async def send(node: Any, peer: str, way: str, count: int) -> None:
    for number in range(count):
        body = LARGE[:10_000]
        if way == "broadcast":
            await node.broadcast(body)
        elif way == "write":
            node.register(f"key {number}").set(body)
        else:
            await node.send(peer, body, priority=way)


def timed_stop(world: World, *nodes: SimNode) -> float:
    """Stop ``nodes`` together, and return how long that took."""
    began = world.now
    ends: list[float] = []
    for node in nodes:
        node.begin_stop().add_done_callback(lambda _: ends.append(world.now))
    world.run_until(lambda: len(ends) == len(nodes), within=70.0)
    return max(ends) - began


any_way = pytest.mark.parametrize("way", ["normal", "high", "low", "broadcast", "write"])


@any_way
@pytest.mark.parametrize(("count", "drain_s"), [(1, 2.0), (15, 0.07), (23, 0.07), (60, 0.07), (60, 0.4), (120, 2.0)])
def test_a_stop_warns_exactly_if_something_has_not_arrived(world, start, caplog, way, count, drain_s) -> None:
    (receiver,) = start(1)
    (sender,) = start(1, data=None, config=NodeConfig(messaging=MessagingConfig(drain_s=drain_s)))
    received = listen(receiver)
    world.run_for(3.0)
    world.bandwidth(100_000)
    world.run_in(sender, send(sender.node, receiver.name, way, count))
    assert timed_stop(world, sender) < 30 * drain_s + 0.5
    # Count at once, since a real network may discard what is in its buffers when the process ends.
    arrived = len(receiver.node.space().live_keys()) if way == "write" else len(received)
    if count * 10_000 < 30 * drain_s * 100_000:
        assert (arrived, warnings(caplog)) == (count, [])
    else:
        (warning,) = warnings(caplog)
        assert arrived < count
        assert repr(receiver.name) in warning and "messaging.drain_s" in warning


@pytest.mark.parametrize(("count", "warned"), [(60, 0), (150, 1)])
def test_a_stop_waits_for_a_link_on_demand(world, caplog, count, warned) -> None:
    sender, receiver = link_on_demand(world)
    received = listen(receiver)
    world.bandwidth(20_000, between=(sender, receiver))
    world.run_in(sender, send(sender.node, receiver.name, "normal", count))
    timed_stop(world, sender)
    assert len(warnings(caplog)) == warned == (len(received) < count)


@pytest.mark.parametrize(("count", "warned"), [(10, 0), (23, 0), (150, 1)])
def test_a_stop_waits_for_messages_that_were_published_before_the_first_link(world, start, caplog, count, warned):
    (receiver,) = start(1)
    received = listen(receiver)
    world.bandwidth(20_000)
    (script,) = world.spawn(1, data=None)
    world.run_in(script, send(script.node, receiver.name, "broadcast", count))
    timed_stop(world, script)
    assert len(warnings(caplog)) == warned == (len(received) < count)


def test_a_stop_warns_of_relayed_messages_that_have_not_arrived(world, start, caplog) -> None:
    sender, relay, receiver = start(3)
    received = listen(receiver)
    world.partition([sender], [receiver])
    world.run_for(10.0)
    world.bandwidth(20_000, between=(relay, receiver))
    world.run_in(sender, send(sender.node, receiver.name, "normal", 15))
    timed_stop(world, sender)
    assert len(received) < 15 and len(warnings(caplog)) == 1


def test_a_stop_warns_if_the_link_breaks_meanwhile(world, start, caplog) -> None:
    sender, receiver = start(2)
    received = listen(receiver)
    world.bandwidth(100_000)
    world.run_in(sender, send(sender.node, receiver.name, "normal", 15))
    stop = sender.begin_stop()
    world.run_for(0.5)
    world.reset_connections(sender, receiver)
    world.run_until(stop.done)
    assert len(received) < 15 and len(warnings(caplog)) == 1


@any_way
@pytest.mark.parametrize("order", ["alone", "together", "after the peer"])
def test_a_stop_on_a_fast_network_is_quick_and_reports_only_what_it_drops(world, start, caplog, way, order) -> None:
    a, b, _ = start(3)
    world.run_for(3.0)
    received = []
    for sender, receiver in (a, b), (b, a):
        received.append(listen(receiver))
        world.run_in(sender, send(sender.node, receiver.name, way, 3))
    if order == "after the peer":
        b.stop()
    assert timed_stop(world, *((a, b) if order == "together" else (a,))) < 0.1
    # The seed decides whether a message reaches its receiver before that stops. Each stop that drops some says so.
    incomplete = 0 if way == "write" else sum(len(messages) < 3 for messages in received)
    assert len(warnings(caplog)) == incomplete
    assert all("abandons unhandled messages" in warning for warning in warnings(caplog))


def test_a_whole_mesh_stops_without_a_warning_of_the_sender(world, caplog) -> None:
    """No neighbour is left to report that the peer of a link on demand has left."""
    sender, receiver = link_on_demand(world)
    world.latency(0.02, between=(sender, receiver))
    for other in world.nodes:
        if other not in (sender, receiver):
            other.begin_stop()
    world.run_in(sender, send(sender.node, receiver.name, "normal", 1))
    assert timed_stop(world, sender, receiver) < 0.5
    assert not warnings(caplog)


@pytest.mark.parametrize("is_on_demand", [False, True])
@pytest.mark.parametrize("is_recent", [False, True])
def test_a_frozen_peer_delays_a_stop_only_if_it_may_lack_a_message(world, start, caplog, is_on_demand, is_recent):
    sender, receiver = link_on_demand(world) if is_on_demand else start(2)
    world.run_in(sender, sender.node.send(receiver.name, "early"))
    world.run_for(3.0)
    with receiver.pause():
        if is_recent:
            world.run_in(sender, sender.node.send(receiver.name, "late"))
        assert (timed_stop(world, sender) > 0.5) == is_recent
        world.run_for(1.0)
    assert len(warnings(caplog)) == is_recent


def test_a_member_that_only_sends_gets_receipts(monkeypatch) -> None:
    receipts = []
    on_probe_ack = Links.on_probe_ack

    def noting(self, peer, message) -> None:
        receipts.append(message == RECEIPT)
        on_probe_ack(self, peer, message)

    monkeypatch.setattr(Links, "on_probe_ack", noting)
    with World(1) as world:
        a, b = world.spawn(2)
        serve(b)
        world.run_for(3.0)
        receipts.clear()
        world.run_in(a, a.node.send(b.name, LARGE))
        world.run_for(1.0)
    assert any(receipts)
