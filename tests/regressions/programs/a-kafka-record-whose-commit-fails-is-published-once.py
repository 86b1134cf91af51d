"""A route to a topic published a record before its commit was answered, and again after that commit had failed."""

import asyncio
import ctypes
import time

from confluent_kafka import Consumer, Producer, TopicPartition, cimpl

from gossamer import Node

OFFSET_COMMIT = 8
GROUP_NOT_AUTHORIZED = 30


def call(name, *arguments):
    """The Python client does not wrap the mock cluster of librdkafka."""
    function = ctypes.CDLL(cimpl.__file__)[f"rd_kafka_{name}"]
    function.restype = ctypes.c_void_p
    return ctypes.c_void_p(function(*arguments))


cluster = call("mock_cluster_new", call("new", 0, None, None, ctypes.c_size_t(0)), 1)
address = ctypes.string_at(call("mock_cluster_bootstraps", cluster)).decode()
call("mock_group_initial_rebalance_delay_ms", cluster, 0)
call("mock_topic_create", cluster, b"news", 1, 1)
call(
    "mock_push_request_errors_array",
    cluster,
    OFFSET_COMMIT,
    ctypes.c_size_t(1),
    (ctypes.c_int * 1)(GROUP_NOT_AUTHORIZED),
)
producer = Producer({"bootstrap.servers": address})
for number in range(1):
    producer.produce("news", str(number))
producer.flush()
observer = Consumer({"bootstrap.servers": address, "group.id": "route"})


def wait_for_commit():
    while observer.committed([TopicPartition("news", 0)], 60)[0].offset < 1:
        time.sleep(0.1)


async def main():
    async with Node(listen="127.0.0.1:0", discovery=False) as node, node.subscribe("news") as news:
        async with node.bridge(f"kafka://{address}/news?group=route&session=3", "topic:news"):
            await asyncio.to_thread(wait_for_commit)
        await node.publish("news", "end")
        bodies = []
        while (body := (await anext(news)).body) != "end":
            bodies.append(body)
        assert bodies == [0], bodies


asyncio.run(main())
observer.close()
