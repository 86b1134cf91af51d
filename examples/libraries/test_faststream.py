"""FastStream, with a Redis channel.

Promise: a subscriber's handler is called for the messages on its channel while the broker runs.
"""

import asyncio
from contextlib import suppress

from common import check_recovery
from faststream.redis import RedisBroker
from redis import RedisError

from gossamer.sim import Redis, World, scenario


async def chat(received: list) -> None:
    broker = RedisBroker("redis://queue", logger=None)

    @broker.subscriber("room")
    async def handle(text: str) -> None:
        received.append(text)

    await broker.start()
    while True:
        with suppress(RedisError, TimeoutError):
            await asyncio.wait_for(broker.publish("hello", "room"), 5)
        await asyncio.sleep(4)


@scenario
def test_faststream(world: World) -> None:
    """After the faults, the handler is called again."""
    received = []
    world.host("queue", Redis(settings={"appendonly": "yes"}))
    world.host("app", lambda: chat(received), restart=True)
    check_recovery(world, received)
