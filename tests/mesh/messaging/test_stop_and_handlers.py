"""A stop waits for handlers only with an explicit grace, and its warning counts all that it abandons."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import Busy, MeshError, Node, NotReached
from gossamer.mesh.core.node import HAND_OVER_S
from gossamer.mesh.messaging.calls import handlers, turns
from gossamer.sim.world import SimNode, World
from tests.mesh.messaging.conftest import Start
from tests.mesh.messaging.test_backlog import OPTIONS, send_all


def warning(caplog: pytest.LogCaptureFixture) -> str:
    return "".join(text for text in caplog.messages if text.startswith("this node stops"))


def abandoned(caplog: pytest.LogCaptureFixture) -> int:
    return sum(map(int, re.findall(r"\((\d+)\)", warning(caplog))))


def seconds_to_stop(world: World, host: SimNode, grace: float | None = None) -> float:
    began = world.now
    world.run_in(host, host.node.stop(grace), within=200)
    return world.now - began


async def quietly(call: Any) -> None:
    with suppress(MeshError):
        await call


@pytest.mark.parametrize("grace", [None, 0, 1.5, 100])
@pytest.mark.parametrize("seed", range(4))
def test_each_handler_finishes_or_is_counted(seed: int, grace: float | None, monkeypatch, caplog) -> None:
    monkeypatch.setattr(handlers, "OF_ONE_PEER_MAX", 6)
    rng = Random(seed)
    finished = []
    with World(seed) as world:
        sender, receiver = world.spawn(2)
        node = receiver.node

        @node.on_message
        @node.on("ask")
        async def handle(received: Any) -> None:
            is_using_node = rng.random() < 0.5  # such a handler ends with ``Closed``, and is not cancelled
            for _ in range(200):
                await asyncio.sleep(0.005)
                if is_using_node:
                    node.space()
            finished.append(received)

        world.run_for(3)
        for key in ("", "a key"):
            options = {"key": key} if key else {}
            world.start_in(sender, quietly(sender.node.request(node.id, "ask", **options)))
        world.run(send_all(sender.node, receiver.name, range(3), durable=True))
        world.run(send_all(sender.node, receiver.name, range(15)))
        world.run_for(0.1)
        assert seconds_to_stop(world, receiver, grace) < min(10 if grace is None else grace, 3) + 0.5
    assert len(finished) + abandoned(caplog) == 20
    assert bool(warning(caplog)) == (grace in (0, 1.5))


def test_a_grace_waits_neither_for_streams_nor_for_later_messages(world: World, start: Start, caplog) -> None:
    sender, receiver = start(2)
    receiver.node.on_message(lambda message: asyncio.sleep(message.body))

    @receiver.node.on("endless")
    async def endless(request: Any) -> Any:
        yield await asyncio.Event().wait()

    async def send() -> None:
        await sender.node.send(receiver.name, 2)
        await asyncio.sleep(1)
        await sender.node.send(receiver.name, 50)
        await sender.node.send(receiver.name, 50, durable=True)

    world.start_in(sender, quietly(anext(sender.node.stream(receiver.name, "endless"))))
    world.start_in(sender, send())
    world.run_for(0.1)
    assert 1.5 < seconds_to_stop(world, receiver, 100) < 3
    assert abandoned(caplog) == 3


@pytest.mark.parametrize(("grace", "handler_s"), [(None, 0), (None, 0.2), (10, 0.2)])
@pytest.mark.parametrize("seed", range(3))
def test_a_stop_under_load_handles_or_reports_each_message(seed: int, grace, handler_s: float, caplog) -> None:
    sent = []
    handled = []

    async def handle(message: Any) -> None:
        if handler_s:
            await asyncio.sleep(handler_s)
        handled.append(message)

    async def produce() -> None:
        while True:
            sent.append(await sender.node.send(receiver.name, None, priority=("normal", "low", "high")[seed]))
            await asyncio.sleep(0.003)

    with World(seed) as world:
        sender, receiver = world.spawn(2)
        node = receiver.node
        node.on_message(handle)
        world.run_for(3)
        world.latency(0.001, least=0.01)
        world.start_in(sender, quietly(produce()))
        world.run_for(0.3)
        sent_before_stop = len(sent)
        assert seconds_to_stop(world, receiver, grace) < 1
        world.run_for(3)
        refused = node.dropped.get("handlers_busy", 0)
        lost = refused + sender.node.dropped["link_ended"]
    interrupted = abandoned(caplog) - refused
    assert len(handled) >= sent_before_stop
    assert len(handled) + lost + interrupted == len(sent)
    assert sum(map(int, re.findall(r"count=(\d+)", caplog.text))) == lost
    assert sum(map(int, re.findall(r"has dropped (\d+)", caplog.text))) == refused


@pytest.mark.parametrize("is_in_flight", [False, True])
def test_a_sender_warns_if_a_link_breaks_with_a_message_in_it(world, start, is_in_flight: bool, caplog) -> None:
    sender, receiver = start(2)
    world.run(sender.node.send(receiver.name, "early"))
    world.run_for(5)
    world.partition([sender], [receiver])
    if is_in_flight:
        world.run(sender.node.send(receiver.name, "late"))
    world.run_for(10)
    assert ("may not have arrived" in caplog.text) == is_in_flight


def test_a_grace_refuses_new_requests_but_not_nested_ones(world: World, start: Start, caplog) -> None:
    caller, server = start(2)
    node = server.node
    node.on("inner")(lambda _: 1)
    caller.node.on("back")(lambda _: caller.node.request(node.id, "inner"))

    @node.on("outer")
    async def outer(request: Any) -> int:
        await asyncio.sleep(1)
        return await node.request(node.id, "inner") + await node.request(caller.name, "back")

    async def call(delay_s: float) -> Any:
        await asyncio.sleep(delay_s)
        try:
            return await caller.node.request(node.id, "outer")
        except MeshError as error:
            return type(error)

    calls = [world.start_in(caller, call(number * 0.15)) for number in range(20)]
    world.run_for(0.5)
    assert seconds_to_stop(world, server, 100) < 1.5
    world.run_for(5)
    assert {call.result() for call in calls} == {2, Busy, NotReached}
    assert not warning(caplog)


@pytest.mark.parametrize("is_local", [False, True])
def test_a_grace_covers_messages_that_are_on_their_way(world: World, start: Start, is_local: bool) -> None:
    sender, receiver = start(2)
    handled = []
    receiver.node.on_message(lambda message: handled.append(message.body))
    world.latency(0.001, least=0.05)
    world.run(send_all((receiver if is_local else sender).node, receiver.name, range(20)))
    seconds_to_stop(world, receiver, 10)
    assert handled == [*range(20)]


@pytest.mark.parametrize("is_durable", [False, True])
def test_handlers_that_stop_the_node_are_not_waited_for(world: World, start: Start, is_durable: bool, caplog) -> None:
    sender, receiver = start(2)
    node = receiver.node
    stopped = []

    @node.on_message
    async def stop(message: Any) -> None:
        await asyncio.sleep(1)
        stopped.append(await node.stop(grace=100))

    world.run(send_all(sender.node, receiver.name, range(2), durable=is_durable))
    world.run_until(lambda: stopped, within=3)
    assert abandoned(caplog) == is_durable  # the second one has not begun


@pytest.mark.parametrize(
    ("receiver_is", "seconds_max"),
    [("quick", 21), ("slow", HAND_OVER_S + 1), ("stuck", 11), ("without handler", 5), ("offline", 1)],
)
def test_an_outbox_in_memory_drains_or_is_reported(world, start, receiver_is: str, seconds_max: float, caplog) -> None:
    (receiver,) = start(1)
    (script,) = start(1, data=None)
    handled = []

    async def handle(message: Any) -> None:
        await asyncio.sleep({"quick": 1, "slow": 7}.get(receiver_is, 200))
        handled.append(message.body)

    if receiver_is != "without handler":
        receiver.node.on_message(handle)
    if receiver_is == "offline":
        receiver.stop()
    world.run(send_all(script.node, receiver.name, range(20), durable=True))
    assert seconds_to_stop(world, script) < seconds_max
    assert len(handled) + abandoned(caplog) == 20
    assert bool(warning(caplog)) == (receiver_is != "quick")


def test_dead_letters_do_not_prolong_a_stop(world: World, start: Start) -> None:
    (receiver,) = start(1)
    (script,) = start(1, data=None)
    receiver.node.on_message(lambda _: 1 / 0)
    world.run(send_all(script.node, receiver.name, range(40), durable=True))
    assert seconds_to_stop(world, script, 3) < 4


def test_an_outbox_on_disk_does_not_delay_a_stop(world: World, start: Start, caplog) -> None:
    sender, receiver = start(2)
    receiver.node.on_message(lambda _: asyncio.sleep(1))
    world.run(send_all(sender.node, receiver.name, range(20), durable=True))
    assert seconds_to_stop(world, sender) < 1
    assert not warning(caplog)


async def test_messages_that_wait_for_a_turn_count_as_unhandled(monkeypatch, caplog) -> None:
    monkeypatch.setattr(turns, "SLICE_NS", 0)
    handled = asyncio.Queue()
    async with Node("alone", **OPTIONS) as node:
        node.on_message(lambda message: handled.put_nowait(message.body))
        await asyncio.gather(*(node.send("alone", number) for number in range(400)))
        await handled.get()
        await node.stop(grace=0)
    assert f"it abandons unhandled messages ({399 - handled.qsize()}):" in warning(caplog)


@pytest.mark.parametrize(("second", "seconds"), [(0, 0), (5, 5), (500, 99), (None, 99)])
def test_a_second_stop_can_only_shorten_the_grace(world: World, start: Start, second, seconds) -> None:
    sender, receiver = start(2)
    receiver.node.on_message(timeout=1000)(lambda message: asyncio.sleep(1000))
    world.run(send_all(sender.node, receiver.name, [1]))
    world.start_in(receiver, receiver.node.stop(100))
    world.run_for(1)
    assert seconds_to_stop(world, receiver, second) == pytest.approx(seconds, abs=0.5)
