"""The queue of pottery.

Promise: the docstring of ``RedisSimpleQueue.get`` says that without a timeout it blocks until an
item is available. It may still raise an error of the connection.
"""

import time

import pottery
import redis
from common import check_recovery
from jobs import quiet_redis

from gossamer.sim import World, scenario


def open_queue() -> pottery.RedisSimpleQueue:
    return pottery.RedisSimpleQueue(redis=redis.from_url("redis://db"), key="jobs")


def produce() -> None:
    queue = open_queue()
    while True:
        time.sleep(2)
        queue.put("job")


def consume(received: list) -> None:
    queue = open_queue()
    while True:
        try:
            received.append(queue.get())
        except pottery.QueueEmptyError as error:
            raise AssertionError("get() without a timeout raised QueueEmptyError") from error


@scenario
def test_pottery(world: World) -> None:
    """The consumer waits for items, and receives them again after the faults."""
    received = []
    world.host("db", quiet_redis())
    world.host("producer", produce, restart=True)
    world.host("consumer", lambda: consume(received), restart=True)
    check_recovery(world, received)
