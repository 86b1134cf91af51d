"""Litestar's channels, with PostgreSQL as the broker.

Promise: the docstring of ``publish`` says that it schedules the data to be published.
Here, it may raise instead, and the supervisor then restarts the program.
"""

import asyncio

from common import check_recovery
from litestar.channels import ChannelsPlugin
from litestar.channels.backends.asyncpg import AsyncPgChannelsBackend

from gossamer.sim import Postgres, World, scenario


async def chat(received: list) -> None:
    backend = AsyncPgChannelsBackend("postgresql://postgres@db/postgres")
    async with ChannelsPlugin(backend, channels=["room"]) as channels:
        subscriber = await channels.subscribe("room")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(publish(channels))
            async for message in subscriber.iter_events():
                received.append(message)


async def publish(channels: ChannelsPlugin) -> None:
    while True:
        channels.publish("hello", "room")
        await asyncio.sleep(5)


@scenario
def test_litestar(world: World) -> None:
    """After the faults, the subscriber receives messages again."""
    received = []
    world.tolerate(Exception)
    world.host("db", Postgres())
    world.host("app", lambda: chat(received), restart=True)
    check_recovery(world, received)
