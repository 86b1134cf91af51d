"""``publish_many`` and ``batches`` carry the same messages as single calls do."""

import asyncio
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from itertools import count, islice

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import Node, NodeConfig, PublishFull, ValueRefused
from gossamer.mesh.messaging.config import MessagingConfig
from gossamer.mesh.messaging.content.body import INVALID, decode_bodies, encode_bodies, encode_body
from gossamer.sim import World
from gossamer.transport.codec import decode_value

LOCAL = {"secret": "x" * 32, "listen": "127.0.0.1:0", "discovery": False}

scalars = st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats() | st.text() | st.binary()
keys = st.text(max_size=2) | st.integers(0, 3)
values = st.recursive(scalars, lambda inner: st.lists(inner) | st.dictionaries(keys, inner), max_leaves=4)


def decoded_alone(raw):
    try:
        return decode_value(raw, extended=True)
    except ValueRefused:
        return INVALID


@given(st.lists(values, min_size=1, max_size=4), st.integers(1, 12))
def test_bodies_are_coded_together_as_they_are_alone(bodies, times):
    (raws,) = encode_bodies(bodies * times)
    assert raws == [encode_body(body) for body in bodies * times]
    assert repr(decode_bodies(raws)) == repr([msgpack.unpackb(raw, strict_map_key=False) for raw in raws])


@given(st.lists(scalars, min_size=8, max_size=12), st.integers(0, 6), st.integers(0, 9))
def test_bodies_that_are_only_valid_together_are_invalid(bodies, index, cut):
    raws = [encode_body(body) for body in bodies]
    pair = raws[index] + raws[index + 1]
    raws[index : index + 2] = pair[:cut], pair[cut:]
    assert repr(decode_bodies(raws)) == repr([decoded_alone(raw) for raw in raws])


calls = st.tuples(st.sampled_from(["a", "b"]), st.sampled_from([None, 0, 1, 7, 40, 130]), st.sampled_from([0, 9000]))


@settings(max_examples=20, deadline=None)
@given(st.integers(0, 2**32), st.lists(calls, max_size=6), st.sampled_from([1, 16, 1024]), st.randoms())
def test_any_mix_of_calls_delivers_each_message_once_and_in_order(seed, program, seal_items, rng):
    config = NodeConfig(messaging=MessagingConfig(seal_items=seal_items))
    numbers = count()
    sent = []
    received = []

    async def read(node):
        async with node.subscribe("a") as subscription:
            while True:
                is_single = rng.random() < 0.5
                batch = [await anext(subscription)] if is_single else await anext(subscription.batches())
                assert batch
                received.extend(message.body for message in batch)

    async def publish(node):
        await node.wait_for_members(2)
        await asyncio.sleep(1)
        for topic, length, size in program:
            bodies = [[number, "x" * size] for number in islice(numbers, 1 if length is None else length)]
            if length is None:
                await node.publish(topic, *bodies)
            else:
                await node.publish_many(topic, iter(bodies))
            if topic == "a":
                sent.extend(bodies)

    with World(seed=seed) as world:
        publisher, reader = world.spawn(2, config=config)
        world.start_in(reader, read(reader.node))
        world.run(publish(publisher.node))
        world.run_for(5)
    assert received == sent


def test_a_slow_reader_catches_up_with_each_batch():
    async def main(node):
        async with node.subscribe("a") as subscription:
            for backlog in (1, 50, 3):
                for number in range(backlog):
                    await node.publish("a", number)
                    await asyncio.sleep(0.01)
                assert [message.body for message in await anext(subscription.batches())] == [*range(backlog)]
                assert subscription.queued_bytes == 0

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        world.run_in(host, main(host.node))


def test_a_batch_that_is_refused_publishes_nothing():
    async def main(node, subscription):
        with pytest.raises(ValueRefused) as refused:
            await node.publish_many("a", [*range(3000), object()])
        assert refused.value.path.startswith("[3000]")
        with pytest.raises(TypeError):
            await node.publish_many("a", {"one": "body"})
        limit = MessagingConfig().pending_bytes_max
        with pytest.raises(ValueError, match="on_full"):
            await node.publish_many("a", [bytes(limit // 64)] * 64, on_full="error")
        await node.publish("a", bytes(50_000))
        with pytest.raises(PublishFull):
            await node.publish_many("a", [bytes(limit // 64 - 200)] * 64, on_full="error")
        await node.publish("a", "last")
        assert [(await anext(subscription)).body for _ in range(2)] == [bytes(50_000), "last"]

    # In real time, a slow machine would sign the queued message while the batch is being encoded.
    with World(seed=1) as world:
        (host,) = world.spawn(1)
        subscription = world.run_in(host, host.node.subscribe("a").__aenter__())
        world.run_in(host, main(host.node, subscription))


@dataclass
class Reading:
    value: int

    def __post_init__(self):
        if self.value == 13:
            raise LookupError("a bug of the program")


async def test_batches_lose_no_message_to_a_timeout_or_to_an_error_of_their_type():
    async with Node("ann", **LOCAL) as node, node.subscribe("a", returns=Reading) as subscription:
        batches = subscription.batches()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(batches), 0.01)
        await node.publish_many("a", [Reading(1), "unfit", Reading(2), {"value": 13}, Reading(3)])
        assert [message.body for message in await anext(batches)] == [Reading(1), Reading(2)]
        with pytest.raises(LookupError):
            await anext(batches)
        assert [message.body for message in await anext(batches)] == [Reading(3)]
        assert subscription.dropped == 1


def test_a_generator_may_reuse_its_body():
    def readings():
        body = {}
        for body["number"] in range(3):
            yield body

    with Node("ann", **LOCAL) as node, node.subscribe("a") as subscription:
        node.publish_many("a", readings())
        node.run(lambda live: live.publish_many("a", readings()))
        assert [message.body["number"] for message in islice(subscription, 6)] == [0, 1, 2] * 2


def test_a_script_publishes_the_rows_of_a_cursor_that_belongs_to_its_thread():
    with Node("ann", **LOCAL) as node, closing(sqlite3.connect(":memory:")) as database:
        for publisher in (node, node.namespace("team")):
            with publisher.subscribe("a") as subscription:
                publisher.publish_many("a", database.execute("values (1), (2)"))
                batches = subscription.batches()
                assert [message.body for message in next(batches)] == [[1], [2]]
    assert list(batches) == []
