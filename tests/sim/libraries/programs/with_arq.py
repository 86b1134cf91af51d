"""arq, whose worker exits when it loses Redis."""

import asyncio
import itertools

from arq import create_pool
from arq.connections import RedisSettings


async def double(context, number):
    return 2 * number


class Settings:
    functions = (double,)
    redis_settings = RedisSettings("redis")


async def produce():
    redis = await create_pool(Settings.redis_settings)
    for number in itertools.count():
        async with asyncio.timeout(10):
            job = await redis.enqueue_job("double", number)
            assert await job.result() == 2 * number
        print("answered")
        await asyncio.sleep(0.5)
