"""The gauge of a queue rises while something waits in it, and falls again."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any

import aiohttp
import pytest

from gossamer import Agent, Client, MeshError, Node, NodeConfig
from gossamer.mesh.extensions.observe.metrics.extension import MetricsExtension
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.sim import World
from gossamer.sim.node import SimNode
from tests import inside
from tests.mesh.extensions.observe.metrics.samples import Scrape


def filled(*nodes: SimNode) -> set[str]:
    queues = [each for node in nodes for each in MetricsExtension.of(node.node).context.metrics.queues.items()]
    return {name for name, each in queues if each.read()[0]}


def test_a_busy_mesh_fills_its_queues_and_a_quiet_one_has_none(world: World, mesh: list[SimNode]) -> None:
    one, other, _ = mesh
    seen: set[str] = set()

    def watch(seconds: float, every: float = 0.0005) -> None:
        for _ in range(round(seconds / every)):
            seen.update(filled(one, other))
            world.run_for(every)

    async def slow(_: Any) -> None:
        await asyncio.sleep(0.1)

    async def items(_: Any) -> AsyncIterator[int]:
        await asyncio.sleep(0.1)
        yield 1

    async def work() -> None:
        node = one.node
        changes = node.space().watch()
        async with node.subscribe("news"):
            await node.send(node.id, 1)
            for number in range(3):
                await node.publish("news", number)
                await node.send(other.name, number)
                await node.send(other.name, number, priority="low")
                node.counter("n").increment()
            seen.update(filled(one))
            await asyncio.gather(*(node.send(other.name, number, durable=True) for number in range(3)))
            with other.slow_disk(0.01):
                node.counter("n").increment()
                await node.space().confirm("all")
            await asyncio.gather(node.submit("bake", {"seconds": 0}), *(node.blobs.put(b"%d" % n) for n in range(9)))
            assert [each async for each in node.stream(other.name, "items")] == [1]
        await changes.aclose()

    other.node.on_message(slow)
    other.node.on("items")(items)
    world.run_for(1.0)  # on a new node, confirm first looks for the mesh
    busy = world.start_in(one, work())
    watch(0.25)
    world.run_until(busy.done)
    world.run_for(10)
    assert seen >= {
        *("loopback", "link_direct", "link_sync", "publish", "subscription", "watch", "disk", "confirmations"),
        *("handlers", "handlers_of_peer", "handler_bodies", "streams", "outbox", "inbox", "inbox_bodies"),
        *("record_requests", "blob_requests", "task_journal"),
    }, seen
    assert filled(*mesh) == set()


def test_a_stalled_link_fills_its_lanes(world: World) -> None:
    one, other = world.spawn(2)
    world.run_for(1)
    with world.clog(one, other):
        for number in range(60):
            one.node.register(f"r{number}").set(bytes(50_000))
            world.run_for(0.03)
        assert filled(one) >= {"link_broadcast", "link_control"}
    for _ in range(10_000):
        if "link_unread" in filled(other):
            break
        world.run_for(0.0005)
    assert "link_unread" in filled(other)
    world.run_until(lambda: not filled(one, other))


def test_the_ratio_is_1_where_a_queue_overflows(world: World) -> None:
    one, other = world.spawn(2, config=NodeConfig(events_max=2))
    world.run_for(1)
    events = other.node.events()
    other.node.on_message(lambda _: asyncio.sleep(60))
    held = inside.delivery(other.node).held_for_messages

    async def flood() -> None:
        for number in range(520):
            await one.node.send(other.name, number)
            await asyncio.sleep(0.5 if number >= 511 else 0)
            if number == 511:
                inside.put(held, max=2 * held.size, least=0)  # no space is left for waiting messages

    world.run_in(one, flood())
    scrape = Scrape(other)
    assert scrape("messages_dropped_total", reason="handlers_busy") == 8
    assert scrape("queue_length", queue="handlers") == 512
    ratios = [
        scrape("queue_fill_ratio", queue=each) for each in ("handlers_of_peer", "handlers", "handler_bodies", "events")
    ]
    assert ratios == [1, 0.5, 1, 1]
    del events


def test_an_outbox_is_full_at_the_share_of_its_receiver(world: World) -> None:
    one, other = world.spawn(2, config=NodeConfig(messaging=MessagingConfig(outbox_bytes_max=100_000)))
    world.run_for(1)
    other.kill()
    with suppress(MeshError):
        for _ in range(100):
            world.run_in(one, one.node.send(other.name, bytes(5000), durable=True))
    assert 0.94 < Scrape(one)("queue_fill_ratio", queue="outbox") <= 1
    assert Scrape(one)("queue_bytes", queue="outbox") == pytest.approx(100_000, rel=0.06)
    waiting = len(one.node.pending_letters())
    one.node.retire(other.name)
    world.run_for(2)
    assert (Scrape(one)("queue_bytes", queue="outbox"), Scrape(one)("queue_length", queue="dead_letters")) == (
        0,
        waiting,
    )


@pytest.mark.slow
async def test_the_open_requests_of_clients_and_gateways() -> None:
    pytest.importorskip("a2a")
    from gossamer.a2a import A2AGateway

    agent, began, may_end = Agent("a"), asyncio.Semaphore(0), asyncio.Event()

    @agent.capability("wait")
    async def wait(text: str) -> str:
        began.release()
        await may_end.wait()
        return text

    async with (
        Node(listen="127.0.0.1:0", discovery=False) as node,
        A2AGateway(node) as gateway,
        Client(join=node.addresses[0]) as client,
        aiohttp.ClientSession(headers={"A2A-Version": "1.0"}) as http,
    ):
        node.add(agent)
        message = {"messageId": "1", "role": "ROLE_USER", "parts": [{"text": "hi"}]}
        body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": {"message": message}}
        calls = asyncio.gather(client.call("wait", {"text": "hi"}), http.post(gateway.url, json=body))
        for _ in range(2):
            await asyncio.wait_for(began.acquire(), 30)
        text = node.metrics()
        may_end.set()
        await calls
    for queue in ("gateway_requests", "clients", "client_requests"):
        assert re.search(rf'^gossamer_queue_length{{queue="{queue}"}} [1-9]', text, re.M), queue
