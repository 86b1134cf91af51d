"""What only RabbitMQ does, on a real server."""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from gossamer.mesh.base.adapter_errors import AdapterError, InvalidUrl
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.connections.supervisor import Supervisor
from gossamer.mesh.integrations.brokers.broker import Record, RecordsRefused
from gossamer.mesh.integrations.brokers.ends import DRIVERS
from tests.mesh.integrations.brokers.servers.support import Place, bodies, driver, numbered, open_place, take, until
from tests.services import RabbitMQ, free_port, need_client
from tests.transport.sockets import Proxy

pytestmark = pytest.mark.services


@pytest.fixture
def kind() -> str:
    return "rabbitmq"


@pytest.mark.parametrize(
    "rest", ["", "?queue=", "?queue=q&routing_key=k", "?queue=q&group=g", f"?queue={'é' * 128}", "?queue=q&heartbeat=0"]
)
def test_a_url_that_cannot_work_is_refused(rest: str) -> None:
    need_client("aio_pika", "rabbitmq")
    with pytest.raises(InvalidUrl):
        driver(f"amqp://127.0.0.1{rest}")


async def test_a_queue_keeps_its_arguments_and_a_missing_one_is_created_on_request(
    place: Place, rabbitmq: RabbitMQ
) -> None:
    await place.plain.channel.declare_queue("quorum", durable=True, arguments={"x-queue-type": "quorum"})
    with pytest.raises(AdapterError, match=r"'new'.*create=true"):
        await driver(f"amqp://{rabbitmq.address}?queue=new").__aenter__()
    for queue in "quorum", "new":
        url = f"amqp://127.0.0.1:{free_port()},{rabbitmq.address}/%2F?queue={queue}&create=true"  # the first is down
        async with driver(url) as sender, driver(url) as receiver:
            await sender.send(numbered(range(3)))
            await receiver.subscribe(100_000)
            assert bodies(await take(receiver, 3)) == [b"0", b"1", b"2"]


async def test_a_deleted_queue_is_an_error_on_both_sides(place: Place) -> None:
    async with place.receiver() as receiver, place.connect() as sender:
        await place.plain.channel.queue_delete(place.plain.name)
        with pytest.raises(AdapterError, match="was deleted"):
            await sender.send(numbered(range(1)))
        with pytest.raises(AdapterError, match=r"cancelled.*consumer"):
            await take(receiver, 1)


async def test_an_acknowledgement_counts_as_confirmed_only_after_a_reply(place: Place, rabbitmq: RabbitMQ) -> None:
    """A route to a topic publishes after that. During a partition, the server would deliver the record again."""
    async with place.connect() as sender:
        await sender.send(numbered(range(1)))
    async with Proxy(rabbitmq.port) as proxy, driver(f"amqp://{proxy.address}?queue={place.plain.name}") as receiver:
        await receiver.subscribe(10)
        records = await take(receiver, 1)
        proxy.allow(0)
        confirming = asyncio.create_task(receiver.acknowledge_confirmed(records))
        early, _ = await asyncio.wait([confirming], timeout=0.5)
        proxy.allow(None)
        assert not early
        assert await confirming == records


async def test_a_full_queue_is_an_error_and_no_refusal(place: Place, rabbitmq: RabbitMQ) -> None:
    limit = {"x-max-length": 1, "x-overflow": "reject-publish"}
    await place.plain.channel.declare_queue("full", durable=True, arguments=limit)
    async with driver(f"amqp://{rabbitmq.address}?queue=full") as sender:
        with pytest.raises(AdapterError, match="max-length"):
            await sender.send(numbered(range(3)))


async def test_what_no_queue_gets_or_amqp_cannot_carry_is_refused(place: Place, rabbitmq: RabbitMQ) -> None:
    exchange = f"amqp://{rabbitmq.address}?exchange=shop&create=true"
    refusable = [
        Record(b"", "same", subject="other"),
        Record(b"", "same", subject="other"),
        Record(b"", subject="orders." + "é" * 125),
        Record(b"", subject="orders.a", headers={"h" * 129: ""}),
        Record(b"", subject="orders.a", headers={"h": "x" * 200_000}),
        Record(b"", subject="orders.a", headers={"content-type": "x" * 256}),
    ]
    good = [Record(b"1", "same", subject="orders.a"), Record(b"2", "é" * 200, subject="orders.#", headers={"CC": "x"})]
    async with driver(f"{exchange}&queue={place.plain.name}&routing_key=orders.*") as receiver:
        await receiver.subscribe(10)
        async with driver(exchange) as sender:
            with pytest.raises(RecordsRefused) as refused:
                await sender.send([*refusable, *good])
        assert sorted(refused.value.reasons) == [*range(len(refusable))]
        assert [(each.body, each.subject) for each in await take(receiver, 2)] == [
            (b"1", "orders.a"),
            (b"2", "orders.#"),
        ]


async def test_a_full_mesh_leaves_messages_in_the_queue_and_requeues_none(place: Place) -> None:
    """A quorum queue drops a message that was given back 20 times."""
    queue = await place.plain.channel.declare_queue(
        "strict", durable=True, arguments={"x-queue-type": "quorum", "x-delivery-limit": 0}
    )
    async with driver(url := place.url.replace(place.plain.name, queue.name)) as sender, driver(url) as receiver:
        await sender.send(sent := numbered(range(10)))
        await receiver.subscribe(4)
        received = await take(receiver, 4)
        for _ in range(30):
            assert not await receiver.receive(0)
        assert not await receiver.receive(10), "it has prefetched no more"
        for _ in range(3):
            await receiver.acknowledge(received[-4:])
            received += await take(receiver, 2)
        assert bodies(received) == bodies(sent)


async def test_any_header_becomes_text(place: Place) -> None:
    from aiormq import spec

    headers = {"n": 2**63 - 1, "raw": bytearray(b"\xff"), "t": {"at": [datetime(2026, 1, 1, tzinfo=UTC)]}, "no": None}
    channel = await place.plain.channel.get_underlay_channel()
    await channel.basic_publish(b"", routing_key=place.plain.name, properties=spec.Basic.Properties(headers=headers))
    async with place.receiver() as receiver:
        (record,) = await take(receiver, 1)
    at = '{"at": ["2026-01-01 00:00:00+00:00"]}'
    assert record.headers == {"n": str(2**63 - 1), "raw": "\ufffd", "t": at, "no": "null"}


async def test_passwords_and_tls(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    secret, wrong = "s3cr%41t/@:?", "wr0ng-w0rd"
    (wrong_file := tmp_path / "wrong").write_text(wrong)

    async def attempt(options: str) -> str:
        url = Url.parse(f"amqps://guest@{server.address}?queue=q&create=true&{options}")
        async with aclosing(Supervisor("broker", url, DRIVERS.create)) as supervisor:
            try:
                async with supervisor.use() as sender:
                    await sender.send(numbered(range(1)))
            except AdapterError as failed:
                return str(failed)
        return ""

    with RabbitMQ(password=secret, mutual=True) as server:
        cacert, cert = f"cacert={server.cacert}", f"cert={server.client_cert}"
        password = f"password_file={server.password_file}"
        assert "refused the user" in await attempt(f"{cacert}&{cert}&password_file={wrong_file}")
        assert "cacert=" in await attempt(f"{cert}&{password}")
        assert await attempt(f"{cacert}&{password}")
        await asyncio.sleep(0)
        assert not caplog.text, "the supervisor reports failures, and the client does not repeat them"
        caplog.set_level(logging.DEBUG)
        assert await attempt(f"{cacert}&{cert}&{password}") == ""
        monkeypatch.setenv("GOSSAMER_AMQP_PASSWORD", secret)
        assert await attempt(f"{cacert}&{cert}") == ""
        failure = await attempt(f"{cacert}&{cert}&password_file={wrong_file}")
    assert caplog.text and not any(each in caplog.text + failure for each in ("s3cr", wrong))


@pytest.mark.soak
async def test_a_message_that_is_held_beyond_the_consumer_timeout_comes_again() -> None:
    """The server looks once a minute."""

    async def has_failed() -> bool:
        return "timed out" in str(await asyncio.gather(receiver.receive(0), return_exceptions=True))

    with RabbitMQ(flags=["consumer_timeout = 1000"]) as server:
        async with open_place("rabbitmq", server) as place:
            await place.send(numbered(range(1)))
            async with place.receiver() as receiver:
                held = await take(receiver, 1)
                await until(has_failed)
                with pytest.raises(ConnectionError):
                    await receiver.acknowledge(held)
            async with place.receiver() as receiver:
                assert (await take(receiver, 1))[0].id == held[0].id


async def test_a_message_that_is_sent_on_keeps_its_content_encoding(place: Place) -> None:
    from aio_pika import Message

    channel, name = place.plain.channel, place.plain.name
    await channel.default_exchange.publish(Message(b"x", content_encoding="gzip"), name)
    async with place.receiver() as receiver:
        await receiver.acknowledge(records := await take(receiver, 1))
    async with place.connect() as sender:
        await sender.send(records)
    message = await (await channel.get_queue(name)).get(no_ack=True)
    assert (message.content_encoding, message.redelivered) == ("gzip", False)
