"""Messages wait for their handlers within a budget of bytes, and each one is handled or reported on both ends."""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import re
import tracemalloc
from contextlib import suppress
from random import Random
from typing import Any

import pytest

from gossamer import Busy, Extension, MeshError, Node, NodeConfig
from gossamer.mesh.core import delivery
from gossamer.mesh.messaging.calls import handlers, stream_sender, turns
from gossamer.mesh.messaging.durable import inbox
from gossamer.sim.world import World
from tests import inside
from tests.mesh.messaging.conftest import Start

OF_ONE_SENDER = 4
BUDGET = 512 << 10  # for one sender
UPKEEP_BYTES = 64 << 10  # what two nodes allocate meanwhile for links, spans and logs
OPTIONS: dict[str, Any] = {"open": True, "listen": "127.0.0.1:0", "discovery": False}


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    lower_limits(monkeypatch)


def lower_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handlers, "HANDLERS_MAX", 6)
    monkeypatch.setattr(handlers, "OF_ONE_PEER_MAX", OF_ONE_SENDER)
    monkeypatch.setattr(stream_sender, "OF_ONE_PEER_MAX", OF_ONE_SENDER)
    monkeypatch.setattr(delivery, "BYTES_MAX", 2 * BUDGET)
    monkeypatch.setattr(delivery, "BYTES_LEAST", 0)


async def send_all(node: Any, to: str, bodies: Any, **options: Any) -> None:
    for body in bodies:
        await node.send(to, body, **options)


@pytest.mark.parametrize("seed", range(12))
def test_each_message_starts_in_order_or_is_reported_on_both_ends(seed: int, caplog) -> None:
    rng = Random(seed)
    padding = bytes(20_000 * (seed % 2))
    begun: dict[Any, list[int]] = {}

    async def handle(message: Any) -> None:
        number, _ = message.body
        begun.setdefault(message.sender, []).append(number)
        if rng.random() < 0.7:
            await asyncio.sleep(rng.random())

    async def broadcast_all(node: Any) -> None:
        for body in bodies:
            await node.broadcast(body)

    bodies = [[number, padding] for number in range(60)]
    with World(seed) as world:
        receiver, sender, broadcaster = world.spawn(3)
        receiver.node.on_message(handle)
        if seed % 3 == 0:
            world.partition([receiver], [sender])  # its messages and the notices are relayed
        world.run_for(30)
        world.start_in(broadcaster, broadcast_all(broadcaster.node))
        for host in (receiver, sender):
            world.start_in(host, send_all(host.node, receiver.name, bodies))
        world.run_for(60)
        missing = 3 * len(bodies) - sum(map(len, begun.values()))
        assert all(numbers == sorted(set(numbers)) for numbers in begun.values())
        assert bool(missing) == bool(padding)
        assert receiver.node.dropped.get("handlers_busy", 0) == missing
        assert sum(map(int, re.findall(r"has dropped (\d+)", caplog.text))) == missing
        assert inside.delivery(receiver.node).held_for_messages.size == 0


@pytest.mark.parametrize("is_local", [False, True])
@pytest.mark.parametrize("size", [1, 500, 20_000])
def test_memory_stays_within_the_budget_under_a_sender_ten_times_as_fast(size: int, is_local: bool) -> None:
    """In a new process, since tracemalloc also counts other threads, and global tables that other tests filled."""
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        used = pool.apply(bytes_after_a_second_flood, (size, is_local))
    running_bytes = OF_ONE_SENDER * (10_000 + size)  # a task, and a decoded body
    assert BUDGET // 4 < used < BUDGET + running_bytes + UPKEEP_BYTES


def bytes_after_a_second_flood(size: int, is_local: bool) -> int:
    """The first one imports modules, and fills the interpreter's caches."""
    lower_limits(pytest.MonkeyPatch())
    asyncio.run(bytes_after_a_flood(size, is_local))
    return asyncio.run(bytes_after_a_flood(size, is_local))


async def bytes_after_a_flood(size: int, is_local: bool) -> int:
    """On real nodes, since the simulator keeps ended tasks. One handler may end for every ten messages."""
    permits = asyncio.Semaphore(0)

    async def flood(sender: Node) -> None:
        await send_all(sender, "receiver", [bytes(size)] * 10 * OF_ONE_SENDER)
        await sender.request("receiver", "mesh/echo", timeout=60)  # all have arrived
        for _ in range(OF_ONE_SENDER):
            permits.release()

    options = {**OPTIONS, "extensions": [Echo], "config": NodeConfig(spans_bytes_max=8192)}
    async with Node("receiver", **options) as receiver, Node(bootstrap=receiver.addresses, **options) as other:
        await other.wait_for_members(2, timeout=60)
        receiver.on_message(lambda _: permits.acquire())
        tracemalloc.start()
        try:
            while receiver.dropped.get("handlers_busy", 0) * (size + 256) < BUDGET:
                await flood(receiver if is_local else other)
            gc.collect()
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    return used


def test_senders_take_turns(world: World, start: Start) -> None:
    receiver, quiet, *loud = start(4)
    begun = []
    receiver.node.on_message(lambda message: begun.append(message.body) or asyncio.sleep(1))
    for host in loud:
        world.run(send_all(host.node, receiver.name, range(100)))
    world.run_for(0.5)
    world.run(quiet.node.send(receiver.name, "quiet"))
    world.run_for(1)
    assert "quiet" in begun


def test_a_message_expires_in_the_queue(world: World, start: Start) -> None:
    sender, receiver = start(2)
    receiver.node.on_message(lambda _: asyncio.sleep(2))
    world.run(send_all(sender.node, receiver.name, range(2 * OF_ONE_SENDER + 3), ttl=3))
    world.run_for(10)
    assert receiver.node.dropped == {"expired": 3}


def test_a_full_backlog_leaves_requests_their_places_and_bytes(world: World, start: Start) -> None:
    sender, receiver = start(2)
    body = bytes(50_000)
    receiver.node.on_message(lambda message: asyncio.sleep(60 if message.body else 0))
    receiver.node.on("ask")(lambda request: request.body)
    world.run(send_all(sender.node, receiver.name, [body] * 20))
    with pytest.raises(Busy):
        world.run(sender.node.request(receiver.name, "ask", body))
    world.run_for(61)  # all running handlers now come from the backlog
    world.run(send_all(sender.node, receiver.name, [body] * 20))
    assert world.run(sender.node.request(receiver.name, "ask", body)) == body
    world.run(sender.node.send(receiver.name, None, ack=True))
    assert receiver.node.dropped["handlers_busy"]


def test_high_priority_overtakes_the_backlog_in_order(world: World, start: Start) -> None:
    sender, receiver = start(2)
    begun = []
    receiver.node.on_message(lambda message: begun.append(message.body) or asyncio.sleep(1))
    world.run(send_all(sender.node, receiver.name, range(20)))
    world.run_for(0.5)
    world.run(send_all(sender.node, receiver.name, "abcdef", priority="high"))
    world.run_for(10)
    assert begun == [*range(OF_ONE_SENDER), *"abcdef", *range(OF_ONE_SENDER, 20)]


@pytest.mark.parametrize("is_durable", [False, True])
async def test_the_loop_turns_between_handlers_that_block(is_durable: bool, monkeypatch) -> None:
    for module in (turns, inbox):
        monkeypatch.setattr(module, "SLICE_NS", 0)
    events = asyncio.Queue()

    def handle(message: Any) -> None:
        events.put_nowait(message.body)
        asyncio.get_running_loop().call_soon(events.put_nowait, "turn")

    async with Node("receiver", **OPTIONS) as receiver, Node(bootstrap=receiver.addresses, **OPTIONS) as sender:
        await sender.wait_for_members(2, timeout=60)
        receiver.on_message(handle)
        await asyncio.gather(*(sender.send("receiver", number, durable=is_durable) for number in range(20)))
        for number in range(20):
            assert [await events.get(), await events.get()] == [number, "turn"]


@pytest.mark.parametrize("seed", range(6))
def test_no_request_passes_messages_whose_handlers_do_not_wait(seed: int, monkeypatch) -> None:
    if seed % 2:
        monkeypatch.setattr(turns, "SLICE_NS", 0)
    handled = []

    async def count(node: Any) -> int:
        await send_all(node, receiver.name, range(50))
        return await node.request(receiver.name, "count")

    with World(seed) as world:
        sender, receiver = world.spawn(2)
        receiver.node.on_message(lambda message: handled.append(message.body))
        receiver.node.on("count")(lambda _: len(handled))
        world.run_for(3)
        assert [world.run_in(host, count(host.node)) for host in (sender, receiver)] == [50, 100]
    assert handled == [*range(50)] * 2


async def test_a_stop_lets_the_handlers_begin_that_only_wait_for_a_turn(monkeypatch) -> None:
    monkeypatch.setattr(turns, "SLICE_NS", 0)
    handled = asyncio.Queue()
    async with Node("alone", extensions=[Echo], **OPTIONS) as node:
        node.on_message(lambda message: handled.put_nowait(message.body))
        await send_all(node, "alone", range(50))
        await node.request("alone", "mesh/echo")  # all have arrived
    assert handled.qsize() == 50


class Echo(Extension):
    def open(self, context: Any) -> None:
        super().open(context)
        context.serve("mesh/echo", self.answer)
        context.serve("mesh/echoes", self.items)

    async def answer(self, request: Any) -> Any:
        return request.body

    async def items(self, request: Any) -> Any:
        yield request.body


def test_a_program_at_all_its_limits_leaves_the_mesh_its_own(world: World, start: Start) -> None:
    sender, receiver = start(2, extensions=[Echo])
    body = bytes(50_000)
    receiver.node.on_message(lambda _: asyncio.sleep(60))
    receiver.node.on("ask")(lambda _: asyncio.sleep(60))

    @receiver.node.on("endless")
    async def endless(request: Any) -> Any:
        yield await asyncio.Event().wait()

    async def read(name: str) -> list[Any]:
        with suppress(MeshError):
            return [item async for item in sender.node.stream(receiver.name, name, body)]
        return []

    for _ in range(OF_ONE_SENDER):
        world.start_in(sender, read("endless"))
        world.start_in(sender, sender.node.request(receiver.name, "ask", body))
    world.run_for(1)
    world.run(send_all(sender.node, receiver.name, [body] * 20))
    with pytest.raises(Busy):
        world.run(sender.node.request(receiver.name, "ask"))
    assert receiver.node.dropped["handlers_busy"]
    assert world.run(sender.node.request(receiver.name, "mesh/echo", body)) == body
    assert world.run(read("mesh/echoes")) == [body]


@pytest.mark.parametrize("end", ["crash", "stop"])
def test_no_waiting_message_starts_after_the_end(world: World, start: Start, end: str) -> None:
    sender, receiver = start(2)
    begun = []
    receiver.node.on_message(lambda message: begun.append(message) or asyncio.sleep(60))
    world.run(send_all(sender.node, receiver.name, range(20)))
    world.run_for(1)
    getattr(receiver, end)()
    gc.collect()
    world.run_for(100)
    assert len(begun) == OF_ONE_SENDER


def test_tasks_that_are_cancelled_from_outside_get_no_successor_at_once(world: World, start: Start) -> None:
    """``asyncio.run`` ends in this way, and would leave a successor pending."""
    sender, receiver = start(2)
    tasks = []
    receiver.node.on_message(lambda _: tasks.append(asyncio.current_task()) or asyncio.sleep(60))
    world.run(send_all(sender.node, receiver.name, range(20)))
    world.run_for(1)
    for task in tasks:
        task.cancel()
    world.run_for(0.1)
    assert len(tasks) == OF_ONE_SENDER
    world.run_until(lambda: len(tasks) == 2 * OF_ONE_SENDER, within=5)
