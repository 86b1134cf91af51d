"""What only Kafka does. Tests that inject a fault need the mock cluster."""

from __future__ import annotations

import asyncio
import ctypes
import ssl
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, Node
from gossamer.mesh.base.adapter_errors import AdapterError, InvalidUrl
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.integrations.brokers.broker import Record, RecordsRefused
from tests.mesh.integrations.brokers.servers.support import Place, bodies, driver, numbered, take, until
from tests.mesh.integrations.gateway.certificates import Authority
from tests.services import Kafka, free_port, need_client

pytestmark = pytest.mark.services

PRODUCE, OFFSET_COMMIT = 0, 8  # requests of the protocol
MESSAGE_TOO_LARGE, REBALANCE_IN_PROGRESS, TOPIC_NOT_AUTHORIZED, GROUP_NOT_AUTHORIZED = 10, 27, 29, 30
UNKNOWN_MEMBER = 25


@pytest.fixture
def kind() -> str:
    return "kafka"


def fail_next(kafka: Kafka, request: int, error: int) -> None:
    kafka.mock("push_request_errors_array", request, ctypes.c_size_t(1), (ctypes.c_int * 1)(error))


@pytest.mark.parametrize("rest", ["", "/a b", "/a/b", "/..", "/t?queue=q", "/t?compression=zip", "/t?mechanism=PLAIN"])
def test_a_url_that_cannot_work_is_refused(rest: str) -> None:
    need_client("confluent_kafka", "kafka")
    with pytest.raises(InvalidUrl):
        driver(f"kafka://127.0.0.1{rest}")


async def test_a_key_has_the_partition_that_java_gives_it(place: Place) -> None:
    """The hashes are those in the tests of Kafka's own murmur2."""
    hashes = {b"21": -973932308, b"foobar": -790332482, b"a-little-bit-long-string": -985981536, b"abc": 479470107}
    await place.send([Record(b"", "one", key=each) for each in hashes])
    await asyncio.to_thread(place.plain.read_messages, len(hashes), (messages := list[Any]()).extend)
    assert {each.key(): each.partition() for each in messages} == {k: (v & 0x7FFFFFFF) % 4 for k, v in hashes.items()}
    assert all(each.headers() == [("message.id", b"one")] for each in messages)


async def test_a_missing_topic_is_named_and_not_created(kafka: Kafka) -> None:
    for _ in range(2):
        async with driver(f"kafka://{kafka.address}/absent") as receiver:
            with pytest.raises(AdapterError, match="'absent' cannot"):
                await receiver.subscribe(1)


@pytest.mark.slow
@pytest.mark.parametrize("sends", [False, True])
async def test_a_wrong_advertised_listener_is_named(kafka: Kafka, sends: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    from gossamer.mesh.integrations.brokers.kafka import PRODUCER

    monkeypatch.setitem(PRODUCER, "message.timeout.ms", 11_000)
    kafka.create_topic("orders")
    kafka.mock("broker_set_host_port", 1, b"127.0.0.1", port := free_port())
    with pytest.raises((AdapterError, ConnectionError), match=f"127.0.0.1:{port}"):
        async with driver(f"kafka://{kafka.address}/orders") as broker:
            await (broker.send(numbered(range(1))) if sends else broker.subscribe(1))


async def test_a_tombstone_and_any_header_can_be_read(place: Place) -> None:
    place.plain.producer.produce(place.plain.name, None, b"key", headers=[("none", None), ("raw", b"\xff")])
    await place.plain.put([])
    async with place.receiver() as receiver:
        (record,) = await take(receiver, 1)
    assert (record.body, record.key, record.headers) == (b"", b"key", {"none": "", "raw": "\ufffd"})


async def test_a_full_mesh_stays_in_its_group_and_skips_nothing(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second member can join only while the first one polls."""
    monkeypatch.setattr("gossamer.mesh.integrations.brokers.kafka.PAUSE_AFTER_S", 0)
    await place.send(sent := [Record(b"%d" % each, key=b"%d" % each) for each in range(100)])
    async with place.receiver() as full:
        received = await take(full, 10)
        assert not await full.receive(0)
        received += await take(full, 90)
        assert sorted(bodies(received)) == sorted(bodies(sent))
        async with place.receiver() as other:

            async def has_joined() -> bool:
                assert not await full.receive(0)
                return bool(await other.receive(1))

            await until(has_joined)
        assert {*bodies(await take_all(full, len(sent)))} == {*bodies(sent)}


async def take_all(receiver: Any, count: int) -> list[Record]:
    """Records until ``count`` different ones have arrived."""
    found: dict[str, Record] = {}
    while len(found) < count:
        found |= {each.id: each for each in await take(receiver, 1)}
    return [*found.values()]


async def test_a_commit_fails_quietly_in_a_rebalance_and_loudly_without_access(place: Place, kafka: Kafka) -> None:
    async def is_committed() -> bool:
        await receiver.acknowledge(await receiver.receive(3))
        return await place.plain.unacknowledged() == 0

    await place.send(numbered(range(3)))
    async with place.receiver() as receiver:
        first = await take(receiver, 1)
        fail_next(kafka, OFFSET_COMMIT, REBALANCE_IN_PROGRESS)
        await receiver.acknowledge(first)
        await until(is_committed)
        await place.send(numbered(range(1)))
        last = await take(receiver, 1)
        fail_next(kafka, OFFSET_COMMIT, GROUP_NOT_AUTHORIZED)
        await receiver.acknowledge(last)
        with pytest.raises(AdapterError, match="committed"):
            await take_all(receiver, 5)


@pytest.mark.parametrize("error", [UNKNOWN_MEMBER, GROUP_NOT_AUTHORIZED])
async def test_a_record_whose_commit_fails_is_published_once(place: Place, kafka: Kafka, error: int) -> None:
    async def is_committed() -> bool:
        return await place.plain.unacknowledged() == 0

    await place.send(numbered(range(1)))
    fail_next(kafka, OFFSET_COMMIT, error)
    async with Node(listen="127.0.0.1:0", discovery=False) as node, node.subscribe("news") as news:
        async with node.bridge(place.url, "topic:news"):
            await until(is_committed)
        await node.publish("news", "end")
        assert [(await anext(news)).body for _ in range(2)] == [0, "end"]


async def test_the_event_loop_never_commits(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client lets even an asynchronous commit wait for a running poll."""
    from confluent_kafka import Consumer

    threads = set()

    class Watched(Consumer):
        def commit(self, **options: Any) -> Any:
            threads.add(threading.current_thread())
            return super().commit(**options)

    monkeypatch.setattr("gossamer.mesh.integrations.brokers.kafka.Consumer", Watched)
    await place.send(numbered(range(1)))
    async with place.receiver() as receiver:
        await receiver.acknowledge(await take(receiver, 1))
    assert threads and threading.current_thread() not in threads


async def test_a_record_is_refused_only_for_a_fault_of_its_own(place: Place, kafka: Kafka) -> None:
    async with place.connect() as sender, place.receiver() as receiver:
        fail_next(kafka, PRODUCE, MESSAGE_TOO_LARGE)
        await sender.send(sent := numbered(range(3)))
        assert bodies(await take(receiver, 3)) == bodies(sent)
        fail_next(kafka, PRODUCE, TOPIC_NOT_AUTHORIZED)
        with pytest.raises(ConnectionError, match="authorization"):
            await sender.send(sent)


async def test_records_that_retention_has_deleted_are_counted(place: Place, kafka: Kafka) -> None:
    if not kafka.is_mock:
        pytest.skip("it needs the mock cluster, which keeps 5 MiB of a partition")
    await place.send(numbered(range(1)))
    async with place.receiver() as receiver:
        await receiver.acknowledge(await take(receiver, 1))
    await place.send([Record(b"%d" % each + b" " * 900_000, key=b"same") for each in range(10)])
    async with place.receiver() as receiver:
        (oldest,) = await take(receiver, 1)
        assert receiver.lost == int(oldest.body) > 0


async def test_tls_checks_both_sides(place: Place, kafka: Kafka, tmp_path: Path) -> None:
    """The mock has no TLS, so it announces a proxy that has."""
    authority = Authority(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=authority.path)
    context.load_cert_chain(authority.sign("server"))
    context.verify_mode = ssl.CERT_REQUIRED

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while data := await reader.read(1 << 16):
                writer.write(data)
        writer.close()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection(*kafka.address.split(":"))
        await asyncio.gather(copy(reader, requests), copy(answers, writer))

    async with await asyncio.start_server(forward, "127.0.0.1", 0, ssl=context) as proxy:
        port = proxy.sockets[0].getsockname()[1]
        kafka.mock("broker_set_host_port", 1, b"127.0.0.1", port)
        url = f"kafkas://127.0.0.1:{port}/{place.plain.name}?"
        cacert, cert = f"cacert={authority.path}", f"cert={authority.sign('client', uri='urn:client')}"
        with pytest.raises(ConnectionError, match="certificate verify"):
            await driver(url + cert).__aenter__()
        with pytest.raises(ConnectionError):
            await driver(url + cacert).__aenter__()
        async with driver(f"{url}{cacert}&{cert}") as sender, driver(f"{url}{cacert}&{cert}") as receiver:
            await sender.send(numbered(range(1)))
            await receiver.subscribe(1)
            assert bodies(await take(receiver, 1)) == [b"0"]


async def test_a_user_logs_in_with_sasl(kafka: Kafka, monkeypatch: pytest.MonkeyPatch) -> None:
    """The mock has no SASL. So this shows the settings, that the client takes them, and that it then insists."""
    from gossamer.mesh.integrations.brokers.kafka import MECHANISMS, security_settings

    if not kafka.is_mock:
        pytest.skip("it needs a broker that has no SASL")
    with pytest.raises(AdapterError, match="GOSSAMER_KAFKA_PASSWORD"):
        await driver(f"kafka://ann@{kafka.address}/t").__aenter__()
    monkeypatch.setenv("GOSSAMER_KAFKA_PASSWORD", "s3cret")
    settings = security_settings(Url.parse(f"kafkas://ann@{kafka.address}/t"), "PLAIN")
    assert [settings[each] for each in ("security.protocol", "sasl.username", "sasl.password")] == [
        "sasl_ssl",
        "ann",
        "s3cret",
    ]
    for mechanism in MECHANISMS:
        with pytest.raises(AdapterError, match="SASL") as failed:
            await driver(f"kafka://ann@{kafka.address}/t?mechanism={mechanism.lower()}").__aenter__()
        assert "s3cret" not in str(failed.value)


async def test_a_dead_letter_keeps_binary_empty_and_repeated_headers(place: Place, kafka: Kafka) -> None:
    headers = [("none", None), ("raw", b"\xff\0"), ("twice", b"1"), ("twice", b"2")]
    source = f"{place.plain.name}-source"
    place.plain.producer.produce(source, b"text", headers=[*headers, ("gossamer-rejections", b"1")])
    await place.plain.put([])
    agent = Agent("shop")

    @agent.capability("order")
    async def order(n: int) -> None: ...

    async with Node(listen="127.0.0.1:0", discovery=False) as node:
        node.add(agent)
        base = f"kafka://{kafka.address}"
        node.bridge(f"{base}/{source}", "call:order", rejected=f"{base}/{place.plain.name}")
        await asyncio.to_thread(place.plain.read_messages, 1, (letters := list[Any]()).extend)
    assert letters[0].headers()[:4] == headers
    assert [value for name, value in letters[0].headers() if name == "gossamer-rejections"] == [b"2"]


async def test_a_record_above_the_limit_of_the_url_names_that_option(place: Place, kafka: Kafka) -> None:
    async with driver(f"kafka://{kafka.address}/{place.plain.name}?bytes_max=1000") as sender:
        with pytest.raises(RecordsRefused) as refused:
            await sender.send([Record(bytes(1000))])
    assert "bytes_max=1000" in refused.value.reasons[0]


async def test_records_from_before_a_rebalance_are_no_longer_assigned(place: Place) -> None:
    async def has_lost_it() -> bool:
        await asyncio.gather(first.receive(1), second.receive(1))
        return not first.is_still_assigned(record)

    await place.send(numbered(range(1)))
    async with place.receiver() as first:
        (record,) = await take(first, 1)
        assert first.is_still_assigned(record)
        async with place.receiver() as second:
            await until(has_lost_it)
            await first.acknowledge([record])
    assert await place.plain.unacknowledged() == 1


async def test_a_second_topic_of_a_group_starts_at_its_newest_record(place: Place, kafka: Kafka) -> None:
    async def has_joined() -> bool:
        await other.receive(1)
        received.extend(await receiver.receive(10))
        return bool(received)

    received: list[Record] = []
    await place.send([Record(b"old", key=b"%d" % number) for number in range(8)])
    place.plain.producer.produce(f"{place.plain.name}-other", b"other")
    await place.plain.put([])
    url, options = f"kafka://{kafka.address}/{place.plain.name}", f"group={place.plain.name}&session=3"
    async with driver(f"{url}-other?{options}") as other, driver(f"{url}?{options}&start=newest") as receiver:
        await other.subscribe(10)
        await take(other, 1)
        await receiver.subscribe(10)
        await place.send([Record(b"new")])
        await until(has_joined)
    await place.send([Record(b"later")])
    async with driver(f"{url}?{options}&start=newest") as receiver:
        await receiver.subscribe(10)
        assert (bodies(received), {*bodies(await take(receiver, 2))}) == ([b"new"], {b"new", b"later"})


async def test_the_marker_of_a_transaction_is_committed_after_its_records(place: Place, kafka: Kafka) -> None:
    from confluent_kafka import Producer

    def send() -> None:
        producer = Producer({"bootstrap.servers": kafka.address, "transactional.id": place.plain.name})
        producer.init_transactions(30)
        producer.begin_transaction()
        producer.produce(place.plain.name, b"paid")
        producer.commit_transaction(30)

    async def has_no_lag() -> bool:
        assert not await receiver.receive(1)
        return await place.plain.unacknowledged() == 0 == await receiver.measure_lag()

    await asyncio.to_thread(send)
    async with place.receiver() as receiver:
        records = await take(receiver, 1)
        assert not await receiver.receive(1)
        assert await place.plain.unacknowledged() > 0
        await receiver.acknowledge(records)
        await until(has_no_lag)
