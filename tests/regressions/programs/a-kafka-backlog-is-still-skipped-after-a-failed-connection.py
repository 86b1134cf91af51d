"""With start=newest, a route still skips the backlog of a topic that it could not read at first."""

import asyncio
import ctypes

from confluent_kafka import KafkaError, Producer, cimpl

from gossamer import Node


def call(name, *arguments):
    """The Python client does not wrap the mock cluster of librdkafka."""
    function = ctypes.CDLL(cimpl.__file__)[f"rd_kafka_{name}"]
    function.restype = ctypes.c_void_p
    return ctypes.c_void_p(function(*arguments))


cluster = call("mock_cluster_new", call("new", 0, None, None, ctypes.c_size_t(0)), 1)
address = ctypes.string_at(call("mock_cluster_bootstraps", cluster)).decode()
call("mock_group_initial_rebalance_delay_ms", cluster, 0)
call("mock_topic_create", cluster, b"news", 1, 1)
call("mock_topic_set_error", cluster, b"news", KafkaError.TOPIC_AUTHORIZATION_FAILED)


def produce(text):
    producer = Producer({"bootstrap.servers": address})
    producer.produce("news", text)
    producer.flush()


async def main():
    async with Node(listen="127.0.0.1:0", discovery=False) as node, node.subscribe("news") as news:
        route = node.bridge(f"kafka://{address}/news?start=newest", "topic:news")
        while "cannot be used" not in route.problem:
            await asyncio.sleep(0.05)
        call("mock_topic_set_error", cluster, b"news", 0)
        produce("first")  # it blocks the loop, so the route reconnects afterwards
        await route.ready()
        produce("second")
        assert (await anext(news)).body == "second"


asyncio.run(main())
