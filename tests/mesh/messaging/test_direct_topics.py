"""Topics that go to their subscribers alone. The scenario ``few-subscribers`` has the generated faults."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec
import pytest

from mesh.messaging.topics import direct_sender, subscribers
from mesh.messaging.topics.runs import DIRECT
from mesh.messaging.topics.topiclog import TOPICS
from mesh.protocol.facts import LogForked
from mesh.transport.frame import GENESIS, KIND_TOPIC, seal
from sim import World
from sim.scenarios.few_subscribers import SMALL, Subscriber
from tests.mesh.keepers.conftest import version_1  # noqa: F401
from tests.mesh.state.test_partial import frames_for, start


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
@pytest.mark.parametrize("end", ["stop", "crash"])
def test_what_a_cut_off_subscriber_missed_of_an_ended_publisher_is_counted(
    world: World, end: str, later: list[int]
) -> None:
    reader = Subscriber(world, world.nodes[1], "a")
    publish(world, "a", 1)
    with world.partition(world.nodes[1:2], [world.nodes[0], *world.nodes[2:]]):
        publish(world, "a", 2, 3)
        world.run_for(3.5 if later or end == "crash" else 0.1)
        publish(world, "a", *later)
        getattr(world.nodes[0], end)()
    world.run_until(lambda _: reader.messages.dropped > 0, within=30.0)
    world.run_for(0.1)
    assert (reader.numbers, reader.messages.dropped) == ([1, *later], 2)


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


@pytest.mark.usefixtures("version_1")
def test_with_an_older_member_all_topics_go_to_all(world: World) -> None:
    start(world, 1, names=["old"])
    publish(world, "a", 1)
    assert not is_direct(world)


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
    world.run_until(lambda _: all(each.inside.event_counts[LogForked.name] for each in world.nodes), within=8.0)


@pytest.mark.parametrize("size", [pytest.param(30, marks=pytest.mark.slow), pytest.param(300, marks=pytest.mark.soak)])
def test_a_message_to_two_subscribers_takes_few_frames(size: int) -> None:
    with World(1) as world:
        start(world, size)
        readers = [Subscriber(world, each, "a") for each in world.nodes[-2:]]
        world.run_for(3.0)
        frames = frames_for(world, lambda: publish(world, "a", 1), times=20, every_s=0.05)
        print(f"{size} nodes: {frames} frames a message")
        assert [len(each.numbers) for each in readers] == [20, 20] and 2 <= frames <= 6
