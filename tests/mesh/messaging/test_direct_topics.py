"""Topics that go to their subscribers alone. The scenario ``few-subscribers`` has the generated faults."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from gossamer.mesh.messaging.topics import direct_sender, subscribers
from gossamer.mesh.messaging.topics.segments import DIRECT
from gossamer.mesh.messaging.topics.topiclog import TOPICS
from gossamer.mesh.protocol.facts import LogForked
from gossamer.sim import World
from gossamer.transport.frame import GENESIS, KIND_TOPIC, seal
from tests.mesh.state.test_partial import frames_for, start
from tests.sim.scenarios.few_subscribers import SMALL, Subscriber


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    """Five nodes that behave as a large mesh. The first one publishes."""
    monkeypatch.setattr(direct_sender, "DIRECT_ABOVE", 2)
    monkeypatch.setattr(subscribers, "LISTED_ABOVE", 2)
    with World(1) as world:
        start(world, 5, config=SMALL)
        world.run_for(2.0)
        yield world


def publish(world: World, topic: str, *numbers: int, padding: int = 0) -> None:
    async def each() -> None:
        for number in numbers:
            await world.nodes[0].node.publish(topic, [number, bytes(padding)])

    world.run_in(world.nodes[0], each())
    world.run_for(0.05)


def is_direct(world: World) -> bool:
    return not world.nodes[0].inside.topics.direct.is_idle


def test_a_subscription_gets_all_from_its_start_and_nothing_earlier(world: World) -> None:
    early = Subscriber(world, world.nodes[2], "b")
    publish(world, "a", *range(20), padding=100_000)
    with world.partition(world.nodes[1:2], [world.nodes[0], *world.nodes[2:]]):
        reader = Subscriber(world, world.nodes[1], "a")
        publish(world, "a", 100, 101)
        world.run_for(4.0)
    world.run_until(lambda _: len(reader.numbers) >= 2, within=15.0)
    assert (reader.numbers, reader.messages.dropped) == ([100, 101], 0) and is_direct(world)
    publish(world, "b", 102)
    assert (early.numbers, early.messages.dropped) == ([102], 0)


@pytest.mark.parametrize("has_link", [True, False])
def test_the_subscriber_sets_the_pace_of_a_burst(world: World, has_link: bool) -> None:
    reader = Subscriber(world, world.nodes[1], "a")
    if not has_link:
        world.partition(world.nodes[:1], world.nodes[1:2])
    world.run_for(0.1 if has_link else 5.0)
    publish(world, "a", *range(200), padding=20_000)
    world.run_for(2.0)
    assert reader.numbers == [*range(200)] and is_direct(world)


def test_order_holds_across_both_ways_and_others_count_no_loss(world: World) -> None:
    reader, others = Subscriber(world, world.nodes[1], "*"), [Subscriber(world, it, "all") for it in world.nodes[2:]]
    world.run_for(0.1)
    for number in range(7):
        publish(world, "all" if number % 2 else "a", number)
        assert is_direct(world) == (number % 2 == 0)
    newcomer = Subscriber(world, world.spawn(1)[0], "all")
    world.run_for(3.0)
    publish(world, "all", 7)
    world.run_for(2.0)
    assert reader.numbers == [*range(8)] and [each.numbers for each in others] == [[1, 3, 5, 7]] * 3
    assert newcomer.numbers[-1] == 7 and not any(each.node.dropped for each in world.nodes)


def test_a_publisher_that_stops_at_once_is_heard_by_a_new_subscription(world: World) -> None:
    with world.latency(0.05):
        reader = Subscriber(world, world.nodes[1], "a")
        publish(world, "a", 1)
        world.nodes[0].stop()
    assert reader.numbers == [1]


@pytest.mark.parametrize("later", [[], [4]])
@pytest.mark.parametrize("end", ["stop", "crash", "restart"])
@pytest.mark.parametrize("begins", ["before the cut", "in the cut"])
def test_a_cut_off_subscriber_gets_what_it_missed_of_an_ended_publisher(
    world: World, begins: str, end: str, later: list[int]
) -> None:
    publisher, away = world.nodes[0], world.nodes[-1]
    publish(world, "a", 0)
    reader = Subscriber(world, away, "a") if begins == "before the cut" else None
    publish(world, "b", 1)
    with world.partition([away], world.nodes[:-1]):
        reader = reader or Subscriber(world, away, "a")
        publish(world, "a", 2, 3)
        world.run_for(3.5 if later else 0.0)
        publish(world, "a", *later)
        publisher.stop() if end == "stop" else publisher.crash()
        if end == "restart":
            publisher.restart()
        late = Subscriber(world, world.nodes[2], "a")
        world.run_for(5.0)
    world.run_for(20.0)
    assert (reader.numbers, late.numbers) == ([2, 3, *later], [])
    assert not reader.messages.dropped and not late.messages.dropped


def test_what_no_member_has_any_more_of_a_crashed_publisher_is_counted(world: World) -> None:
    reader, other = (Subscriber(world, each, "a") for each in world.nodes[1:3])
    publish(world, "a", 0)
    with world.partition(world.nodes[1:2], [world.nodes[0], *world.nodes[2:]]):
        publish(world, "a", *range(1, 20), padding=100_000)
        world.run_until(lambda _: len(other.numbers) == 20, within=1.5)
        world.nodes[0].crash()
        world.run_for(5.0)
    world.run_until(lambda _: 19 in reader.numbers, within=30.0)
    assert 0 < reader.messages.dropped == 20 - len(reader.numbers)


@pytest.mark.parametrize("size", [6, pytest.param(25, marks=pytest.mark.slow)])
def test_a_script_that_publishes_and_exits_reaches_the_far_side_of_a_cut(world: World, size: int) -> None:
    start(world, size - len(world.nodes))
    script, far = world.nodes[0], world.nodes[1 : size // 2 + 1]
    readers = [Subscriber(world, each, "a") for each in far[-2:]]
    world.run_for(3.0)
    with world.partition(far, [each for each in world.nodes if each not in far]):
        publish(world, "a", 1)
        assert is_direct(world)
        world.run_in(script, script.node.publish("a", [2, b""]))
        script.stop()
    world.run_until(lambda _: all(each.numbers == [1, 2] for each in readers), within=30.0)
    assert not any(each.messages.dropped for each in readers)


@pytest.mark.parametrize("away_s", [1.0, 5.0])
def test_a_subscriber_waits_for_the_publisher_when_no_neighbour_has_its_messages(world: World, away_s: float) -> None:
    reader = Subscriber(world, world.nodes[1], "a")
    publish(world, "a", 1)
    with pytest.MonkeyPatch.context() as patch:  # the direct way loses frames, and the overlay works
        patch.setattr(world.nodes[0].inside.tunnel, "send", lambda *_: True)
        patch.setattr(world.nodes[0].inside.tunnel, "post", lambda *_: None)
        world.partition(world.nodes[:1], world.nodes[1:2])
        publish(world, "a", 2, 3)
        world.run_for(3.0)
        publish(world, "a", 4)
        assert not is_direct(world)
        world.run_for(away_s)
    world.run_until(lambda _: 4 in reader.numbers, within=5.0)
    assert (reader.numbers, reader.messages.dropped) == ([1, 2, 3, 4], 0)


def test_two_histories_sent_to_two_subscribers_are_proven_to_all(world: World) -> None:
    liar = world.nodes[0].inside
    for number, node in enumerate(world.nodes[1:3]):
        Subscriber(world, node, "a")
        item = msgspec.msgpack.encode(("a", msgspec.msgpack.encode([number])))
        frame = seal(
            liar.identity, liar.mesh, kind=KIND_TOPIC, stream=TOPICS, log=bytes(8), first=1, count=1, hlc=DIRECT,
            previous=GENESIS, items=[item],
        )  # fmt: skip
        liar.tunnel.push(node.node.id, frame.raw)
    world.run_until(lambda _: all(each.inside.facts.counts[LogForked.name] for each in world.nodes), within=8.0)


@pytest.mark.parametrize("size", [pytest.param(30, marks=pytest.mark.slow), pytest.param(300, marks=pytest.mark.soak)])
def test_a_message_to_two_subscribers_takes_few_frames(size: int) -> None:
    with World(1) as world:
        start(world, size)
        readers = [Subscriber(world, each, "a") for each in world.nodes[-2:]]
        world.run_for(3.0)
        frames = frames_for(world, lambda: publish(world, "a", 1), times=20, every_s=0.05)
        print(f"{size} nodes: {frames} frames a message")
        assert [len(each.numbers) for each in readers] == [20, 20] and 2 <= frames <= 6


@pytest.mark.parametrize("restarts", [False, True])
def test_a_frame_for_all_brings_a_new_subscription_no_earlier_direct_ones(world: World, restarts: bool) -> None:
    Subscriber(world, world.nodes[1], "a")
    publish(world, "a", 1, 2)
    world.run_for(12.0)
    if restarts:
        world.nodes[1].kill()
        world.nodes[1].restart()
        world.run_for(3.0)
    world.latency(0.001, least=0.005)
    readers = [Subscriber(world, each, "a") for each in world.nodes[1:]]
    world.run_in(world.nodes[0], world.nodes[0].node.broadcast(0))
    publish(world, "a", 3)
    world.run_for(2.0)
    assert [(each.numbers, each.messages.dropped) for each in readers] == [([3], 0)] * 4


@pytest.mark.parametrize("absence", ["left", "frozen without a disk"])
def test_a_subscriber_that_was_not_expected_back_gets_what_it_missed(world: World, absence: str) -> None:
    away = world.nodes[1] if absence == "left" else world.spawn(1, data=None)[0]
    reader = Subscriber(world, away, "a")
    world.run_for(2.0)
    if absence == "left":
        away.stop()
        world.run_for(1.0)
        with world.partition([away]):
            away.restart()
            reader = Subscriber(world, away, "a")
            publish(world, "a", 1)
    else:
        with away.pause():
            world.run_for(75.0)
            publish(world, "a", 1)
    assert is_direct(world)
    world.run_until(lambda _: reader.numbers == [1], within=15.0)
