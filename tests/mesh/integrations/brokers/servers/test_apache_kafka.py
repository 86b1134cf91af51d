"""What only a real broker shows: logins, ACLs, the limits of topics, and routes under faults."""

from __future__ import annotations

import asyncio
import json
import random
from collections import Counter
from collections.abc import Iterator
from itertools import count as count_from
from pathlib import Path
from typing import Any

import pytest

from bench.plain_clients import GROUP, PlainKafka
from gossamer import AdapterError, Agent, HandlerFailed, MeshError, Node
from gossamer.mesh.integrations.brokers.broker import Record, RecordsRefused
from tests.mesh.cli.nodes import Nodes
from tests.mesh.integrations.brokers.servers.support import bodies, driver, numbered, take, until
from tests.mesh.integrations.brokers.servers.test_accounts import joining, new_node
from tests.services import ApacheKafka

pytestmark = [pytest.mark.services, pytest.mark.slow]

ACLS = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
]
SENDERS = 100
PARTITIONS = 4


@pytest.fixture(scope="module")
def broker() -> Iterator[ApacheKafka]:
    with ApacheKafka(password="hush", tls=True, flags=ACLS) as server:
        yield server


def url_of(broker: ApacheKafka, topic: str, **options: object) -> str:
    options = {"cacert": broker.cacert, "password_file": broker.password_file, "group": f"{GROUP}-{topic}", **options}
    query = "&".join(f"{name}={value}" for name, value in options.items())
    return f"kafkas://{broker.user}@{broker.address}/{topic}?{query}"


async def receive(url: str, count: int = 1) -> list[Any]:
    async with driver(url) as receiver:
        await receiver.subscribe(count)
        return bodies(await take(receiver, count))


async def read_topic(broker: ApacheKafka, topic: str) -> list[Any]:
    """All its messages, as a plain client reads them."""
    from confluent_kafka import TopicPartition
    from confluent_kafka.admin import OffsetSpec

    partitions = broker.admin.list_topics(topic).topics[topic].partitions
    ends = broker.admin.list_offsets({TopicPartition(topic, number): OffsetSpec.latest() for number in partitions})
    messages: list[Any] = []
    async with PlainKafka(broker.admin_address, topic) as plain:
        await asyncio.to_thread(plain.read_messages, sum(end.result().offset for end in ends.values()), messages.extend)
    return messages


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
async def test_only_the_right_password_logs_in(broker: ApacheKafka, mechanism: str, tmp_path: Path) -> None:
    broker.create_topic(mechanism)
    (password := tmp_path / "password").write_text("s3cret")
    url = url_of(broker, mechanism, mechanism=mechanism, password_file=password)
    with pytest.raises(AdapterError, match=r"Authentication failed.*the password and mechanism=") as failed:
        await receive(url)
    assert "s3cret" not in str(failed.value)
    password.write_text(broker.password)
    async with driver(url) as sender:
        await sender.send(numbered(range(1)))
    assert await receive(url) == [b"0"]


async def test_what_the_broker_forbids_is_named_with_its_remedy(broker: ApacheKafka) -> None:
    from confluent_kafka.admin import AclBinding

    rules = [AclBinding(kind, "private", "LITERAL", "User:other", "*", "ALL", "ALLOW") for kind in ("TOPIC", "GROUP")]
    for created in broker.admin.create_acls(rules).values():
        created.result()
    broker.create_topic("public")
    for url, remedy in {
        url_of(broker, "private"): "give the user access",
        url_of(broker, "public", group="private"): "set group=",
        url_of(broker, "public", session=3): "Set session=",
    }.items():
        with pytest.raises(AdapterError, match=remedy):
            await receive(url)


async def test_only_a_sender_lets_the_broker_create_a_topic(
    broker: ApacheKafka, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "gossamer.mesh.integrations.brokers.kafka.CREATION_S", [0.1] * 1000
    )  # for a machine of any speed
    with pytest.raises(AdapterError, match="'absent' cannot be used"):
        await receive(url_of(broker, "absent"))
    async with driver(url_of(broker, "new")) as sender:
        await sender.send(numbered(range(1)))
    assert broker.admin.list_topics().topics.keys() & {"absent", "new"} == {"new"}


@pytest.mark.parametrize("seed", range(4))
async def test_the_limit_of_a_topic_refuses_only_oversized_records_and_keeps_the_order(
    broker: ApacheKafka, seed: int
) -> None:
    limit = 100_000
    topic = f"limited-{seed}"
    broker.create_topic(topic, 1, {"max.message.bytes": str(limit)})
    rng = random.Random(seed)
    sizes = rng.choices([10, 30_000, 60_000, limit + 1], k=40)
    async with driver(url_of(broker, topic, bytes_max=150_000 << seed)) as sender:
        with pytest.raises(RecordsRefused) as refused:
            await sender.send([Record((b"%d" % at).ljust(size)) for at, size in enumerate(sizes)])
    assert sorted(refused.value.reasons) == [at for at, size in enumerate(sizes) if size > limit]
    assert all("max.message.bytes" in reason for reason in refused.value.reasons.values())
    stored = [int(message.value()) for message in await read_topic(broker, topic)]
    assert stored == [at for at, size in enumerate(sizes) if size < limit]


async def test_records_larger_than_the_read_ahead_arrive_with_any_compression(broker: ApacheKafka) -> None:
    broker.create_topic("large", 1, {"max.message.bytes": "5000000"})
    compressions = ("none", "gzip", "snappy", "lz4", "zstd")
    for compression in compressions:
        async with driver(url_of(broker, "large", bytes_max=5_000_000, compression=compression)) as sender:
            await sender.send([Record(bytes(3_000_000))])
    received = await receive(url_of(broker, "large", read_ahead=1 << 16), len(compressions))
    assert [*map(len, received)] == [3_000_000] * len(compressions)


@pytest.mark.parametrize("start", ["oldest", "newest"])
async def test_a_route_reads_all_of_a_late_recreated_or_extended_topic(broker: ApacheKafka, start: str) -> None:
    from confluent_kafka import Producer
    from confluent_kafka.admin import NewPartitions

    topic = f"changing-{start}"
    agent = Agent("ledger")
    handled: list[int] = []

    @agent.capability("record")
    async def record(number: int) -> None:
        handled.append(number)

    async def forward(numbers: range, partition: int) -> None:
        async def has_partition() -> bool:
            return partition in producer.list_topics(topic).topics[topic].partitions

        async def is_finished() -> bool:
            return numbers[-1] in handled and await plain.unacknowledged() == 0

        producer = Producer({"bootstrap.servers": broker.admin_address, "enable.idempotence": True})
        await until(has_partition)
        for number in numbers:
            producer.produce(topic, str(number), partition=partition)
        producer.flush()  # it blocks the loop, so the records are there before the route reconnects
        async with PlainKafka(broker.admin_address, topic) as plain:
            await until(is_finished)
        assert [*dict.fromkeys(handled)] == [*range(numbers.stop)]

    async def is_blocked() -> bool:
        return "cannot be used" in route.problem

    async with new_node("worker") as node:
        node.add(agent)
        route = node.bridge(url_of(broker, topic, start=start), "call:record")
        await until(is_blocked)
        broker.create_topic(topic, 1)
        await forward(range(3), 0)
        await asyncio.wrap_future(broker.admin.delete_topics([topic])[topic])
        await until(is_blocked)
        broker.create_topic(topic, 1)
        await forward(range(3, 10), 0)
        await asyncio.wrap_future(broker.admin.create_partitions([NewPartitions(topic, 2)])[topic])
        await forward(range(10, 12), 1)


async def send_numbers(node: Node, numbers: range) -> None:
    """Call the route until the broker has confirmed each number."""
    waiting = iter(numbers)

    async def keep_sending() -> None:
        for number in waiting:
            for attempt in count_from():
                try:
                    await node.call("send", {"number": number}, timeout=300)
                    break
                except MeshError:  # calls fail at once while the broker is down
                    await asyncio.sleep(min(attempt, 3))

    await asyncio.gather(*(keep_sending() for _ in range(SENDERS)))


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("count", [3000, pytest.param(100_000, marks=pytest.mark.soak)])
async def test_faults_lose_no_record_and_repeat_only_unconfirmed_ones(
    broker: ApacheKafka, count: int, tmp_path: Path
) -> None:
    """Numbers go into Kafka by one route, and return through ``gossamer bridge`` to a function that writes a ledger.

    Each fault strikes while that function holds calls open, and more numbers are sent. The oracles are the ledger, and
    the topic and its committed offsets as Kafka's plain clients read them.
    """
    from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions

    topic = f"ledger-{count}"
    group = f"{GROUP}-{topic}"
    broker.create_topic(topic, PARTITIONS)
    url = url_of(broker, topic, mechanism="SCRAM-SHA-512", bytes_max=5_000_000)
    (ledger := tmp_path / "ledger").touch()
    agent = Agent("ledger")
    was_called = asyncio.Event()
    may_answer = asyncio.Event()
    bridges: list[Any] = []

    @agent.capability("record")
    async def record(items: list[dict[str, int]]) -> None:
        with ledger.open("a") as file:
            file.writelines(f"{item['number']}\n" for item in items)
        was_called.set()
        await may_answer.wait()

    def start_bridge() -> None:
        bridges.append(nodes.spawn("bridge", url, "call:record?batch=100", *joining(node, tmp_path)))

    async def committed_offsets() -> dict[int, int]:
        asked = broker.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])
        answer = await asyncio.wrap_future(asked[group])
        return {place.partition: place.offset for place in answer.topic_partitions}

    async def is_shared() -> bool:
        await asyncio.sleep(0.2)
        described = await asyncio.wrap_future(broker.admin.describe_consumer_groups([group])[group])
        return described.state == ConsumerGroupState.STABLE and len(described.members) == 2

    async def is_drained() -> bool:
        await asyncio.sleep(0.2)
        assert all(bridge.poll() is None for bridge in bridges), "a bridge has ended"
        return await plain.unacknowledged() == 0

    async def oversized() -> None:
        with pytest.raises(HandlerFailed, match=r"max\.message\.bytes"):
            await node.call("send", {"number": -1, "padding": " " * 2_000_000}, timeout=300)

    async def kill() -> None:
        bridges.pop().kill()
        start_bridge()

    async def join() -> None:
        start_bridge()
        await until(is_shared)

    async def restart() -> None:
        await asyncio.to_thread(broker.restart)

    async def leave() -> None:
        bridge = bridges.pop(0)
        bridge.terminate()
        may_answer.set()
        assert await asyncio.to_thread(bridge.wait) == 0

    faults = [oversized, kill, join, restart, leave]
    size = count // len(faults)
    checkpoints = []
    async with new_node("worker") as node, node.bridge("call:send", url):
        node.add(agent)
        with Nodes(tmp_path) as nodes:
            start_bridge()
            for at, fault in enumerate(faults):
                numbers = range(at * size, (at + 1) * size)
                may_answer.set()
                await send_numbers(node, numbers[: size // 2])
                may_answer.clear()
                was_called.clear()
                sending = asyncio.create_task(send_numbers(node, numbers[size // 2 :]))
                await was_called.wait()
                checkpoints.append((await committed_offsets(), len(ledger.read_text().split())))
                await fault()
                may_answer.set()
                await sending
                async with PlainKafka(broker.admin_address, topic) as plain:
                    await until(is_drained)

    handled = [*map(int, ledger.read_text().split())]
    messages = await read_topic(broker, topic)
    stored = [(message.partition(), message.offset(), json.loads(message.value())["number"]) for message in messages]
    copies = Counter(number for *_, number in stored)
    assert copies.keys() == {*handled} == {*range(count)}

    # Only a call that the restart has interrupted may leave a second record.
    resent = {number for number in copies if copies[number] > 1}
    assert {faults[number // size] for number in resent} <= {restart} and len(resent) <= SENDERS
    places = {number: (partition, offset) for partition, offset, number in stored if number not in resent}

    for committed, lines in checkpoints:
        later = [places[number] for number in handled[lines:] if number in places]
        assert all(offset >= committed.get(partition, 0) for partition, offset in later), "a committed record returned"

    first_calls = [places[number] for number in dict.fromkeys(handled) if number in places]
    assert sorted(first_calls, key=lambda place: place[0]) == sorted(first_calls), "a partition is out of order"

    repeats = Counter(faults[number // size].__name__ for number in (Counter(handled) - copies).elements())
    print(f"{count} records, {len(resent)} stored twice, handled again after each fault: {dict(repeats)}")
    assert repeats["kill"] and repeats["join"], "these faults interrupted no call"
