"""The pub/sub layer of channels_redis.

Promise: the README says that this layer can drop messages, but notifies its consumers with ``on_disconnect``.
"""

import asyncio
import itertools
from contextlib import suppress

from channels_redis.pubsub import RedisPubSubChannelLayer
from common import check_recovery
from redis import RedisError

from gossamer.sim import Redis, World, scenario


async def chat(received: list) -> None:
    layer = RedisPubSubChannelLayer(hosts=["redis://queue"], on_disconnect="lost", on_reconnect="restored")
    channel = await layer.new_channel()
    await layer.group_add("room", channel)
    sent = []
    previous = None
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(publish(layer, sent))
        while True:
            message = await layer.receive(channel)
            if previous is not None and previous["type"] == message["type"] == "hello":
                missed = [number for number in sent if previous["number"] < number < message["number"]]
                assert missed == []
            previous = message
            received.append(message)


async def publish(layer: RedisPubSubChannelLayer, sent: list) -> None:
    for number in itertools.count():
        with suppress(RedisError):
            await layer.group_send("room", {"type": "hello", "number": number})
            sent.append(number)
        await asyncio.sleep(1)


@scenario
def test_channels_redis(world: World) -> None:
    """A consumer misses no message without a notification, and receives again after the faults."""
    received = []
    world.host("queue", Redis(settings={"appendonly": "yes"}))
    world.host("app", lambda: chat(received), restart=True)
    check_recovery(world, received)
