"""Handlers that cannot keep up: `max_concurrency`, and the rate limits of durable messages."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from random import Random

import pytest

from gossamer import Agent, Message, Node, RequestTimeout, RetryAfter
from gossamer.mesh.messaging.calls import handlers
from gossamer.sim.world import World


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "HANDLERS_MAX", 12)
    monkeypatch.setattr(handlers, "OF_ONE_PEER_MAX", 6)
    monkeypatch.setattr(handlers, "WAITING_MAX", 40)


class Office:
    """A receiver whose handler of numbers takes a second, and two senders."""

    def __init__(self, world: World, limit: int | None = 1, timeout: float = 1.5) -> None:
        self.world = world
        self.receiver, self.ann, self.bob = world.spawn(3)
        self.handled: list[int] = []
        self.running = 0
        self.peak = 0
        self.receiver.node.on_message(max_concurrency=limit, timeout=timeout)(self.handle)
        self.receiver.node.on("ping")(lambda request: "pong")
        world.run_for(3)

    async def handle(self, message: Message[int]) -> None:
        self.running += 1
        self.peak = max(self.peak, self.running)
        await asyncio.sleep(1)
        self.running -= 1
        self.handled.append(message.body)

    def send(self, sender, bodies, **options) -> None:
        for body in bodies:
            self.world.run(sender.node.send(self.receiver.name, body, **options))
        self.world.run_for(0.1)


@pytest.mark.parametrize("seed", range(6))
def test_all_kinds_of_messages_share_the_limit_and_none_is_lost(seed: int) -> None:
    rng = Random(seed)
    limit = rng.randint(1, 4)
    with World(seed) as world:
        office = Office(world, limit)
        office.send(office.ann, range(60))
        office.send(rng.choice([office.bob, office.receiver]), range(60, 90))
        office.send(office.bob, range(90, 95), durable=True)
        assert world.run(office.ann.node.request(office.receiver.name, "ping")) == "pong"
        began = world.now
        world.run(office.bob.node.send(office.receiver.name, 95, ack=True, ttl=100), within=100)
        world.run_for(began + 96 / limit + 6 - world.now)
        assert sorted(office.handled) == [*range(96)]
        assert office.peak == limit
        if limit == 1:
            assert [number for number in office.handled if number < 60] == [*range(60)]


def test_waiting_messages_delay_no_other_handler_sender_or_urgent_message(world: World) -> None:
    office = Office(world)
    texts = []

    @office.receiver.node.on_message
    def note(message: Message[str]) -> None:
        texts.append(message.body)

    office.send(office.ann, [*range(20), "hello"])
    assert texts == ["hello"]
    office.send(office.ann, [100], priority="high")
    office.send(office.bob, [200])
    world.run_for(4)
    assert office.handled == [0, 100, 200, 1]


def test_a_message_that_expires_or_is_given_up_does_not_start(world: World) -> None:
    office = Office(world)
    office.send(office.ann, range(40), ttl=2.5)
    with pytest.raises(RequestTimeout):
        office.send(office.bob, [100], ack=True, ttl=0.5)
    office.send(office.ann, [200])
    world.run_for(10)
    assert office.handled == [0, 1, 2, 200]
    assert office.receiver.node.dropped["expired"] == 37


@pytest.mark.parametrize(("timeout", "handled"), [(1.5, [0, 1]), (0.9, [])])
def test_an_acknowledged_message_that_starts_late_has_the_whole_timeout(world: World, timeout, handled) -> None:
    office = Office(world, timeout=timeout)
    office.send(office.ann, [0])
    with pytest.raises(RequestTimeout):
        office.send(office.bob, [1], ack=True, ttl=1.2)
    world.run_for(5)
    assert office.handled == handled


def test_a_removed_handler_starts_no_waiting_message(world: World) -> None:
    office = Office(world)
    office.send(office.ann, range(40))
    office.receiver.node.off(office.handle)
    world.run_for(5)
    assert office.handled == [0]
    assert office.receiver.node.dropped["no_handler"] == 39


def test_a_stop_reports_the_waiting_messages_to_their_sender(world: World, caplog) -> None:
    office = Office(world)
    office.send(office.ann, range(40))
    world.run(office.receiver.node.stop(grace=3.4))
    world.run_for(5)
    assert office.handled[:3] == [0, 1, 2]
    assert sum(map(int, re.findall(r"has dropped (\d+)", caplog.text))) == 36


def test_the_warning_of_a_timeout_names_the_option(world: World, caplog) -> None:
    office = Office(world, None, timeout=0.5)
    office.send(office.ann, [0])
    world.run_for(1)
    assert "max_concurrency" in caplog.text


@pytest.mark.parametrize(("limit", "is_plain", "warnings"), [(2, True, 1), (1, True, 0), (2, False, 0)])
def test_a_plain_handler_warns_that_it_cannot_use_its_slots(world: World, caplog, limit, is_plain, warnings) -> None:
    office = Office(world)
    office.receiver.node.on_message(max_concurrency=limit)(lambda message: None if is_plain else asyncio.sleep(0))
    office.send(office.ann, ["one", "two"], ack=True)
    assert caplog.text.count("one message at a time") == warnings


@pytest.mark.parametrize("limit", [0, -1, 1.5, "4"])
def test_an_invalid_limit_is_refused(limit) -> None:
    with pytest.raises(ValueError, match="max_concurrency must be"):
        Node("desk", open=True).on_message(max_concurrency=limit)(lambda message: None)


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("limit", [None, 1])
def test_durable_messages_pass_a_rate_limit_in_order(world: World, limit: int | None, is_remote: bool) -> None:
    sender, receiver = world.spawn(2)
    requests = Counter[float]()
    mailed, audited = [], []
    agent = Agent("mailer")

    @agent.capability("mail")
    async def mail(number: int) -> None:
        requests[world.now // 20] += 1
        if requests[world.now // 20] > 5:
            raise RetryAfter(20.1 - world.now % 20, shared=True)
        mailed.append(number)

    @receiver.node.on_message(max_concurrency=limit)
    async def forward(message: Message[int]) -> None:
        await (receiver.node.call("mail", message.body) if is_remote else mail(message.body))

    receiver.node.on_message(lambda message: audited.append(message.body))
    sender.node.add(agent)
    world.run_for(3)
    for number in range(20):
        world.run(sender.node.send(receiver.name, number, durable=True))
    world.run_until(lambda: len(mailed) == 20, within=200)
    assert mailed == audited == [*range(20)]
    assert max(requests.values()) == 6


def test_a_message_that_always_meets_the_limit_becomes_a_dead_letter(world: World) -> None:
    sender, receiver = world.spawn(2)
    tries = []

    @receiver.node.on_message
    def mail(message: Message[int]) -> None:
        tries.append(world.now)
        raise RetryAfter(10, shared=True)

    world.run_for(3)
    world.run(sender.node.send(receiver.name, 1, durable=True))
    world.run_until(sender.node.dead_letters, within=200)
    assert len(tries) == 5
    assert tries[-1] - tries[0] >= 40
