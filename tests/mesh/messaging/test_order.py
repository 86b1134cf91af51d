"""The order of messages while their sender restarts or their path changes, and the last ones before a stop."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.messages import NumberedSend
from gossamer.mesh.messaging.calls.handlers import Handlers
from gossamer.mesh.messaging.routing.ordering import Resequencer
from gossamer.mesh.messaging.topics import topiclog
from gossamer.sim.world import SimNode, World
from gossamer.transport.codec import decode_value
from tests import inside
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_publisher import ME, FakeEnv
from tests.mesh.messaging.test_topics import Reader, publish


@pytest.fixture
def world(request: pytest.FixtureRequest) -> Iterator[World]:
    with World(getattr(request, "param", 11)) as world:
        yield world


def publish_in_runs(world: World, node: SimNode, numbers: range) -> None:
    for number in numbers:
        node.stop()
        node.restart()
        world.run_in(node, publish(node, "t", [number]))
        world.run_for(0.5)


@pytest.mark.parametrize("in_cut", [2, 5])
def test_each_run_of_a_publisher_is_received_once_or_counted(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch, in_cut: int
) -> None:
    monkeypatch.setattr(topiclog, "LIVES_MAX", 3)
    a, b, c = start(3)
    near, far = Reader(world, b, "t"), Reader(world, c, "t")
    world.run_for(2.0)
    publish_in_runs(world, a, range(4))
    with world.partition([c]):
        world.run_for(5.0)
        publish_in_runs(world, a, range(4, 4 + in_cut))
    late = Reader(world, world.spawn(1)[0], "t")
    world.run_for(15.0)
    assert (near.bodies, near.messages.dropped) == ([*range(4 + in_cut)], 0)
    assert len(set(far.bodies)) == len(far.bodies) == 4 + in_cut - far.messages.dropped
    assert far.bodies == sorted(far.bodies) and not late.messages.dropped


@pytest.mark.parametrize("seed", range(3))
def test_runs_that_were_missed_in_a_cut_arrive_in_order(seed: int) -> None:
    with World(seed) as world:
        a, b, c, *far = world.spawn(5)
        readers = [Reader(world, each, "t") for each in far]
        world.run_for(3.0)
        world.latency(0.005)
        world.partition([a, b, c], far[1:])
        with world.partition([a, b, c], far[:1]):
            world.run_for(5.0)
            publish_in_runs(world, a, range(5))
        world.run_until(lambda _: all(len(each.got) == 5 for each in readers), within=40.0)
        assert [each.bodies for each in readers] == [[*range(5)]] * 2


@pytest.mark.parametrize("world", range(4), indirect=True)
def test_messages_on_a_new_link_do_not_overtake_relayed_ones(
    world: World, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    got, sent = [], []  # taken before the handlers: the simulator starts those of one turn in any order
    monkeypatch.setattr(Handlers, "on_send_of", lambda self, sender, body, about: got.append(decode_value(body)))
    a, b, _ = start(3)

    async def send() -> None:
        while True:
            await a.node.send(b.node.id, len(sent))
            sent.append(b.node.id in inside.links(a.node))
            await asyncio.sleep(0.02)

    world.latency(0.001, least=0.05)
    with world.partition([a], [b]):
        world.run_for(6.0)
        world.start_in(a, send())
        world.run_for(1.0)
    world.run_until(lambda _: any(sent), within=30.0)
    world.run_for(0.5)
    assert got == [*range(len(got))] and 0 < sent.index(True) < len(got)


@given(st.lists(st.tuples(st.integers(0, 12), st.sampled_from([0, 0.05, 0.7])), unique_by=lambda each: each[0]))
def test_numbered_messages_are_handled_in_order_or_counted(arrivals: list[tuple[int, float]]) -> None:
    env, got, dropped = FakeEnv(1), [], []
    receiver = Resequencer(env, lambda sender, body, about: got.append(body[0]), dropped.append)
    for seq, pause in arrivals:
        receiver.handles[NumberedSend](ME.id, NumberedSend(bytes([seq]), b"", 1, seq))
        env.run_for(pause)
    env.run_for(1.01)
    assert got == sorted(got) and len(got) + len(dropped) == len(arrivals)
    assert not dropped or sum(pause for _, pause in arrivals) > 0.99


@pytest.mark.parametrize("world", range(6), indirect=True)
def test_a_node_leaves_only_after_its_relayed_reply(world: World, start: Start) -> None:
    a, b, *_ = start(6)
    world.partition([a], [b])
    world.run_for(6.0)
    world.latency(0.02)
    got = []

    @b.node.on("ask")
    async def answer(request: Any) -> None:
        await asyncio.sleep(0.5)
        b.begin_stop()

    async def ask() -> None:
        got.append(await a.node.request(b.node.id, "ask", 0))

    world.start_in(a, ask())
    world.run_until(lambda _: got == [None], within=5.0)


@pytest.mark.parametrize("way", ["discovery", "address", "dead address"])
def test_what_is_published_before_the_first_link_outlasts_a_stop_or_is_reported(
    world: World, start: Start, caplog: pytest.LogCaptureFixture, way: str
) -> None:
    a, b = start(2)
    reader, addresses = Reader(world, b, "t"), [*a.node.addresses]
    world.run_for(3.0)
    if is_lost := way == "dead address":
        a.stop()
    world.latency(0.001, least=0.02)
    (script,) = world.spawn(
        1, data=None, **({} if way == "discovery" else {"bootstrap": addresses, "discovery": False})
    )
    world.run_in(script, publish(script, "t", [1, 2]))
    script.stop()
    world.run_for(1.0)
    assert reader.bodies == ([] if is_lost else [1, 2])
    assert ("has published" in caplog.text) == is_lost
