"""redis/redis-py#2624: after a cancelled command, the next caller gets its answer."""

import asyncio
import contextlib
import itertools
import random

import redis.asyncio

from gossamer.sim import Redis, scenario
from tests.sim.history.parts import under_faults


async def app():
    client = redis.asyncio.Redis(host="redis", decode_responses=True)

    async def user(name):
        for number in itertools.count():
            with contextlib.suppress(TimeoutError, OSError, redis.RedisError):
                async with asyncio.timeout(1):
                    answer = await client.echo(f"{name}{number}")
                assert answer == f"{name}{number}", "got the answer of another request"
            await asyncio.sleep(random.uniform(0.2, 1))

    await asyncio.gather(*map(user, "abc"))


@scenario
def workload(world):
    world.host("redis", Redis(settings={"appendonly": "yes"}))
    world.host("app", app)
    under_faults(world)
