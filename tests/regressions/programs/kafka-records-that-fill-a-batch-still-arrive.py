"""Records of nearly ``bytes_max`` each still arrive, in order."""

import asyncio
import ctypes

from confluent_kafka import Consumer, TopicPartition, cimpl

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


def read(count):
    consumer = Consumer({"bootstrap.servers": address, "group.id": "reader"})
    consumer.assign([TopicPartition("news", 0, 0)])
    messages = consumer.consume(count, 60)
    consumer.close()
    return [int(message.value()) for message in messages]


async def main():
    url = f"kafka://{address}/news?bytes_max=5000"
    async with Node(listen="127.0.0.1:0", discovery=False) as node, node.bridge("topic:news", url) as route:
        await route.ready()
        await node.publish("news", b"0")
        await asyncio.to_thread(read, 1)  # its producer has started
        for number in range(1, 20):
            await node.publish("news", str(number).encode().ljust(4600))
        numbers = await asyncio.to_thread(read, 20)
        assert numbers == list(range(20)), numbers


asyncio.run(main())
