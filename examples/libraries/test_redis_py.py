"""The locks and subscriptions of redis-py.

Promises: the docstring of ``Lock.acquire`` says that without blocking it returns whether the lock
was acquired. The manual says that a ``PubSub`` subscribes again after a network error.
"""

import asyncio
import itertools
import time
from contextlib import suppress

import redis.asyncio
from common import check_recovery, inject_faults
from jobs import NETWORK_FAULTS, quiet_redis

from gossamer.sim import World, scenario


def take_locks() -> None:
    client = redis.Redis("db")
    for number in itertools.count():
        with suppress(redis.RedisError):
            lock = client.lock(f"order-{number}")
            assert lock.acquire(blocking=False), "a lock that no other client uses was refused"
            lock.release()
        time.sleep(0.5)


@scenario
def test_lock(world: World) -> None:
    """The only client acquires each new lock, or gets an error."""
    world.host("db", quiet_redis())
    world.host("app", take_locks)
    inject_faults(world, classes=NETWORK_FAULTS)
    world.run_for(5)


async def subscribe(received: list) -> None:
    subscription = redis.asyncio.Redis(host="db").pubsub(ignore_subscribe_messages=True)
    await subscription.subscribe("room")
    while True:
        with suppress(redis.RedisError):
            async for message in subscription.listen():
                received.append(message)
        await asyncio.sleep(1)


def publish() -> None:
    client = redis.Redis("db")
    while True:
        client.publish("room", "hello")
        time.sleep(2)


@scenario
def test_pubsub(world: World) -> None:
    """After the faults, the subscriber receives messages again."""
    received = []
    world.host("db", quiet_redis())
    world.host("subscriber", lambda: subscribe(received), restart=True)
    world.host("publisher", publish, restart=True)
    check_recovery(world, received)
