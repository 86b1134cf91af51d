"""A route still waits for a cluster that has not yet chosen the coordinator of its group."""

import asyncio
import ctypes

from confluent_kafka import Producer, cimpl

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
call("mock_coordinator_set", cluster, b"group", b"route", 2)  # the cluster has no such broker
producer = Producer({"bootstrap.servers": address})
producer.produce("news", "first")
producer.flush()


async def main():
    async with Node(listen="127.0.0.1:0", discovery=False) as node, node.subscribe("news") as news:
        asyncio.get_running_loop().call_later(3, call, "mock_coordinator_set", cluster, b"group", b"route", 1)
        async with node.bridge(f"kafka://{address}/news?group=route", "topic:news"):
            assert (await anext(news)).body == "first"


asyncio.run(main())
