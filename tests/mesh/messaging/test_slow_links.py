"""On a slow network, a link lives for as long as bytes arrive at its other end, and no longer."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations
from random import Random
from typing import Any

import pytest

from mesh.base.errors import AnswerLost
from mesh.core.config import NodeConfig
from mesh.protocol.hyparview import HyParViewConfig
from mesh.protocol.stack import StackConfig
from mesh.transport.config import DialerConfig
from sim.world import SimNode, World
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
