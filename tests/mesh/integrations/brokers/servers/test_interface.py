"""The one suite that every driver of ``Broker`` passes.

That a record does not arrive is shown by a later one, which arrives in its place.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

from gossamer.mesh.integrations.brokers.broker import Record, RecordsRefused
from tests.lan.lan import NEVER_S
from tests.mesh.integrations.brokers.servers.support import (
    Place,
    bodies,
    driver,
    kinds,
    numbered,
    open_place,
    take,
    until,
)

SERVERS = ("redis", "rabbitmq", "kafka", "apache_kafka")
CHANNELS = ("memory-channel", "redis-channel", "rabbitmq-exchange")
every, durable = kinds("memory", *SERVERS, *CHANNELS), kinds("memory", *SERVERS)


@every
async def test_records_arrive_in_order_and_within_the_limit(place: Place, kind: str) -> None:
    sent = numbered(range(300))
    async with place.receiver() as receiver, place.connect() as sender:
        assert receiver.is_durable == (kind not in CHANNELS)
        for some in sent[:1], [], sent[1:]:
            await sender.send(some)
        received = await take(receiver, 7)
        assert not await receiver.receive(0)
        received += await take(receiver, 293)
        await receiver.acknowledge(received)
        assert bodies(received) == bodies(sent)
        assert len({each.partition for each in received}) == 1 and receiver.lost == 0


@every
async def test_bodies_and_headers_arrive_unchanged(place: Place) -> None:
    headers = {"content-type": "text/plain", "via": "a,b", "traceparent": "00-1", "é $.": '\0 "€\n', "n": str(2**64)}
    sent = [Record(each, subject="a.b", headers=headers) for each in (b"", bytes(range(256)), b"\0" * 300_000, b"{}")]
    async with place.receiver() as receiver:
        await place.send(sent)
        received = await take(receiver, len(sent))
    assert bodies(received) == bodies(sent)
    assert all(headers.items() <= each.headers.items() for each in received)


@every
async def test_a_cancelled_receive_skips_no_record(place: Place) -> None:
    """The driver continues, or fails. A durable one then gives the rest to the next receiver."""
    sent, received = numbered(range(50)), list[Record]()
    with suppress(ConnectionError):
        async with place.receiver() as receiver:
            await place.send(sent)
            received += await take(receiver, 1)
            for turns in range(10):
                receiving = asyncio.create_task(receiver.receive(2))
                for _ in range(turns):
                    await asyncio.sleep(0)
                receiving.cancel()
                with suppress(asyncio.CancelledError):
                    received += await receiving
            received += await take(receiver, len(sent) - len(received))
    assert received and bodies(received) == bodies(sent)[: len(received)]


@durable
async def test_what_is_not_acknowledged_comes_again_with_its_id(place: Place) -> None:
    await place.send(numbered(range(10)))  # before any receiver exists
    async with place.receiver() as receiver:
        first = await take(receiver, 8)
        waiting = asyncio.create_task(take(receiver, 2))
        for some in first[:1], [], first[1:4]:
            await receiver.acknowledge(some)
        first += await waiting
    async with place.receiver() as receiver:
        again = await take(receiver, 6)
    assert [(each.id, each.body) for each in again] == [(each.id, each.body) for each in first[4:]]
    assert len({each.id for each in first} - {""}) == 10


@kinds("redis", "rabbitmq", "kafka", "apache_kafka")
async def test_a_message_that_its_sender_repeats_has_one_id(place: Place) -> None:
    await place.send([Record(b"{}", id, key=b"same") for id in ("tea", "tea", "cake")])
    async with place.receiver() as receiver:
        tea, again, cake = await take(receiver, 3)
    assert tea.id == again.id != cake.id


@durable
async def test_the_same_records_in_another_place_have_other_ids(place: Place, kind: str, server: Any) -> None:
    ids = set()
    async with open_place(kind, server) as other:
        for each in place, other:
            await each.send(numbered(range(3)))
            async with each.receiver() as receiver:
                ids |= {record.id for record in await take(receiver, 3)}
    assert len(ids) == 6


@durable
async def test_two_receivers_share_the_records(place: Place) -> None:
    """A rebalance may repeat any number of records, so it sends 40 more until both have had a part, and none twice."""
    seen: list[Record] = []

    async def serve(receiver: Any, part: list[bytes]) -> None:
        seen.extend(some := await receiver.receive(10))
        part += bodies(some)
        await receiver.acknowledge(some)

    async with place.receiver() as one, place.receiver() as other, asyncio.timeout(NEVER_S):
        for end in count(40, 40):
            sent = [Record(b"%d" % each, f"{each}", each % 4, key=b"%d" % each) for each in range(end - 40, end)]
            await place.send(sent)
            first, second = list[bytes](), list[bytes]()
            while not {*bodies(sent)} <= {*first, *second}:
                await asyncio.gather(serve(one, first), serve(other, second))
            if first and second and len(first + second) == len(sent):
                break
    assert len({each.id for each in seen}) == end, "a record that a rebalance repeats keeps its id"


@kinds(*CHANNELS)
async def test_each_receiver_of_a_channel_gets_what_is_sent_while_it_is_there(place: Place) -> None:
    """A route that is not the one to forward acknowledges nothing, and must still receive beyond its window."""
    async with place.receiver() as early:
        await place.send(numbered(range(1)))
        async with place.connect() as late:
            await late.subscribe(2)
            await place.send(sent := numbered(range(1, 9)))
            assert bodies(await take(late, 8)) == bodies(sent)
        assert [each.subject for each in await take(early, 9)] == ["orders"] * 9


@kinds("memory", "rabbitmq", "kafka", "apache_kafka")
async def test_a_record_that_is_too_large_is_refused_and_the_others_arrive_once(place: Place) -> None:
    small, large = numbered(range(4)), Record(bytes(2 << 20), key=b"same")
    async with place.connect() as sender:
        with pytest.raises(RecordsRefused) as refused:
            await sender.send([small[0], large, small[1], large, small[2]])
        await sender.send(small[3:])
    assert sorted(refused.value.reasons) == [1, 3] and all(refused.value.reasons.values())
    async with place.receiver() as receiver:
        assert bodies(await take(receiver, 4)) == bodies(small)


@kinds(*SERVERS)
async def test_other_programs_read_and_write_plain_bodies(place: Place) -> None:
    await place.send([Record(b'{"n": 1}', "one", headers={"via": "here"})])
    await place.plain.read(1, (read := list[bytes]()).extend)
    assert read == [b'{"n": 1}']
    await place.plain.put([b"two"])
    async with place.receiver() as receiver, asyncio.timeout(NEVER_S):
        while b"two" not in bodies(await take(receiver, 1)):
            pass


@durable
async def test_an_outage_is_an_error_and_loses_nothing(place: Place) -> None:
    async def fails(work: Any) -> bool:
        return isinstance((await asyncio.gather(work, return_exceptions=True))[0], Exception)

    async with place.receiver() as receiver, place.connect() as sender:
        await sender.send(numbered(range(5)))
        before = await take(receiver, 5)
        await asyncio.to_thread(place.kill)
        try:
            await until(lambda: fails(receiver.receive(1)))
            assert await fails(sender.send([Record(b"maybe", key=b"same")]))
            assert await fails(place.send([]))
        finally:
            await asyncio.to_thread(place.start)
    async with place.receiver() as receiver:
        assert [each.id for each in await take(receiver, 5)] == [each.id for each in before]


@durable
async def test_the_lag_counts_what_is_unread_or_not_acknowledged(place: Place) -> None:
    async def has_lag() -> bool:
        await receiver.receive(0)
        return await receiver.measure_lag() == 7

    await place.send(numbered(range(10)))
    async with place.receiver() as receiver:
        await receiver.acknowledge((await take(receiver, 5))[:3])
        await until(has_lag)


@kinds("memory", "redis", "rabbitmq")
async def test_a_second_delivery_is_counted(place: Place) -> None:
    await place.send(numbered(range(1)))
    for deliveries in (1, 2):
        async with place.receiver() as receiver:
            assert (await take(receiver, 1))[0].deliveries == deliveries


@kinds("redis", "kafka", "apache_kafka")
async def test_only_a_new_group_starts_at_the_newest_record(place: Place) -> None:
    url = place.url.replace("group=", "start=newest&group=new-")
    for n in range(2):
        await place.send(numbered(range(n, n + 1)))
        async with driver(url) as receiver:
            await receiver.subscribe(10)
            assert bodies(await take(receiver, n)) == [b"1"] * n
