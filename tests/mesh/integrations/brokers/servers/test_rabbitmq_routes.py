"""Routes from the kinds of RabbitMQ's queues, and the ids of messages in a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from gossamer import AdapterError, Agent, MemoryBroker, Node, Record
from gossamer.mesh.integrations.brokers.rabbitmq_bookmarks import Cluster
from gossamer.sim import World
from tests.mesh.integrations.brokers.servers.support import Place, bodies, driver, numbered, take, until
from tests.mesh.integrations.brokers.test_routes import shop
from tests.services import RabbitMQ

services = pytest.mark.services


@pytest.fixture
def kind() -> str:
    return "rabbitmq"


async def declare(place: Place, **arguments: Any) -> None:
    """Replace the queue by one with these arguments."""
    arguments = {"x-" + name.replace("_", "-"): value for name, value in arguments.items()}
    await place.plain.channel.queue_delete(place.plain.name)
    await place.plain.channel.declare_queue(place.plain.name, durable=True, arguments=arguments)


def new_shop() -> tuple[Node, list[int]]:
    node, handled = Node(listen="127.0.0.1:0", discovery=False), list[int]()

    @node.add(Agent("shop")).capability("order")
    async def order(n: int) -> None:
        handled.append(n)

    return node, handled


async def soon(is_done: Callable[[], object]) -> None:
    await until(lambda: asyncio.sleep(0, is_done()))


def test_the_nodes_of_a_cluster_give_the_same_ids_and_other_servers_do_not() -> None:
    bookmarks: dict[str, Any] = {}

    def prefixes(reported: str, *hosts: str) -> list[str]:
        return Cluster(bookmarks, "//orders", reported, hosts).prefixes()

    first, second = "amqp:rabbit@b///orders/", "amqp:rabbit@a///orders/"  # as in 0.3
    assert prefixes("rabbit@b", "balancer") == [first]
    assert prefixes("rabbit@a", "balancer") == prefixes("rabbit@a", "direct") == [first, second]
    assert prefixes("rabbit@c", "elsewhere")[0] == "amqp:rabbit@c///orders/"
    assert prefixes("named", "balancer") == ["amqp:named///orders/"]
    assert {prefixes(f"rabbit@{n}", "balancer")[0] for n in range(100)} == {first}


def test_a_message_finds_its_task_under_a_former_id(world: World) -> None:
    (one,) = world.spawn(1)
    handled = shop(world, one)
    for name, former_ids in (("a", ()), ("b", ("x/0", "a/0")), ("c", ("x/0",))):

        async def send(queue: MemoryBroker, record: Record) -> None:
            async with queue:
                await queue.send([record])

        world.run(send(queue := MemoryBroker(name), Record(b"1", former_ids=former_ids)))
        one.node.bridge(queue, "task:order")
        world.run_for(3)
    assert handled == [1, 1]


@services
@pytest.mark.parametrize("queue_type", ["classic", "quorum", "stream"])
async def test_large_messages_after_small_ones_keep_the_limit_and_their_order(place: Place, queue_type: str) -> None:
    await declare(place, queue_type=queue_type)
    sent = [(b"%d" % n).ljust(30_000 if n % 100 > 50 else 1) for n in range(300)]
    await place.plain.put(sent)
    received: list[Record] = []
    async with driver(f"{place.url}&read_ahead=65536&start=oldest") as receiver, asyncio.timeout(60):
        await receiver.subscribe(1000)
        while len(received) < len(sent):
            await receiver.acknowledge(records := await receiver.receive(1000))
            assert sum(map(len, bodies(records))) < 3 * 65536
            received += records
    assert [*map(int, bodies(received))] == [*range(300)]
    assert max(record.deliveries for record in received) <= 3


@services
async def test_restarts_at_a_bad_message_lose_only_that_one_and_report_it(place: Place) -> None:
    await declare(place, queue_type="quorum")
    await place.plain.put([b"bad", *bodies(numbered(range(40)))])
    (node, handled), routes = new_shop(), list[Any]()
    async with node:
        for _ in range(21):
            routes.append(node.bridge(place.url, "call:order"))
            await soon(lambda: not routes[-1].is_running)
        async with node.bridge(place.url, "call:order") as route:
            await soon(lambda: route.lag == 0)
    assert sorted(handled) == [*range(40)] and sum(route.counts.lost for route in routes) == 1


@services
async def test_another_node_continues_a_stream_where_the_route_has_stopped(place: Place) -> None:
    await declare(place, queue_type="stream")
    node, handled = new_shop()
    async with node:
        for end in (0, 30, 60):
            await place.send(numbered(range(len(handled), end)))
            other = Node(f"bridge-{end}", listen="127.0.0.1:0", discovery=False, bootstrap=node.addresses)
            async with other, other.bridge(place.url, "call:order") as route:
                await route.ready()
                await soon(lambda end=end: len(handled) >= end)
    assert handled == [*range(60)]


@services
@pytest.mark.parametrize("is_at_source", [True, False])
async def test_a_dead_letter_keeps_its_properties(place: Place, is_at_source: bool) -> None:
    from aio_pika import Message

    channel, name = place.plain.channel, place.plain.name
    dead = await channel.declare_queue(f"{name}-dead", durable=True)
    await declare(place, dead_letter_exchange="", dead_letter_routing_key=dead.name)
    properties = {"correlation_id": "c", "reply_to": "r", "type": "t", "priority": 3}
    for body in (b"1", b"bad", b"2"):
        await channel.default_exchange.publish(Message(body, **properties), name)
    node, handled = new_shop()
    async with node, node.bridge(place.url, "call:order", rejected="source" if is_at_source else f"{place.url}-dead"):
        await soon(lambda: handled == [1, 2])
    async with dead.iterator(no_ack=True) as letters:
        letter = await anext(letters)
    assert letter.body == b"bad" and {name: getattr(letter, name) for name in properties} == properties
    assert ("x-death" in letter.headers) == is_at_source and await place.plain.unacknowledged() == 0


@services
async def test_an_existing_queue_keeps_its_bindings(place: Place) -> None:
    from aio_pika import Message

    exchange = await place.plain.channel.declare_exchange(place.plain.name, "topic", durable=True)
    await (await place.plain.channel.get_queue(place.plain.name)).bind(exchange, "paid")
    async with driver(f"{place.url}&exchange={exchange.name}") as receiver:
        await receiver.subscribe(1)
        for key in ("cancelled", "paid"):
            await exchange.publish(Message(key.encode()), key, mandatory=False)
        assert bodies(await take(receiver, 1)) == [b"paid"]


@services
async def test_a_queue_with_little_space_gets_a_whole_burst(place: Place) -> None:
    await declare(place, max_length=3, overflow="reject-publish")
    node, handled = new_shop()
    async with node, node.bridge("call:send", place.url) as route:
        calls = asyncio.gather(*(node.call("send", n, timeout=120) for n in range(10)))
        await soon(lambda: route.problem)
        async with node.bridge(place.url, "call:order"):
            await calls
            await soon(lambda: len({*handled}) == 10)
    assert sorted(handled) == [*range(10)]


@services
async def test_a_wrong_virtual_host_and_an_alarm_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with RabbitMQ(flags=["vm_memory_high_watermark.absolute = 1MB"]) as server:
        monkeypatch.setattr("gossamer.mesh.integrations.brokers.rabbitmq.SEND_S", 3)
        with pytest.raises(AdapterError, match="host 'shop'"):
            await driver(f"amqp://{server.address}/shop?queue=q").__aenter__()
        async with driver(f"amqp://{server.address}?queue=q&create=true") as sender:
            with pytest.raises(AdapterError, match=r"low.*memory"):
                await sender.send(numbered(range(5)))
            server.kill()
