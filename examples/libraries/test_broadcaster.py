"""broadcaster, with Redis.

Promise: a subscriber receives what is published on its channel. The README says nothing of lost connections,
so the subscriber may raise instead, and the supervisor then restarts the program.
"""

import asyncio
from contextlib import suppress

from broadcaster import Broadcast
from common import check_recovery
from redis import RedisError

from gossamer.sim import Redis, World, scenario


async def chat(received: list) -> None:
    async with (
        Broadcast("redis://queue") as broadcast,
        broadcast.subscribe("room") as subscriber,
        asyncio.TaskGroup() as tasks,
    ):
        tasks.create_task(publish(broadcast))
        async for event in subscriber:
            received.append(event.message)


async def publish(broadcast: Broadcast) -> None:
    while True:
        with suppress(RedisError):
            await broadcast.publish("room", "hello")
        await asyncio.sleep(4)


@scenario
def test_broadcaster(world: World) -> None:
    """After the faults, the subscriber receives messages again."""
    received = []
    world.tolerate(Exception)
    world.host("queue", Redis())
    world.host("app", lambda: chat(received), restart=True)
    check_recovery(world, received)
