"""python-arq/arq#482: with two workers, a job that has asked to be retried later runs again at once."""

import asyncio
import contextlib
import time

import arq
import arq.connections
import redis

from gossamer.sim import Redis, scenario
from tests.sim.history.parts import under_faults


async def worker(early):
    async def poll(context):
        if context["score"] / 1000 > time.time() + 0.1:
            early.append(context["job_id"])
        raise arq.Retry(defer=2)

    while True:  # stands for a supervisor, since arq exits when it loses Redis
        with contextlib.suppress(redis.RedisError, OSError):
            pool = await arq.create_pool(arq.connections.RedisSettings("redis"))
            for name in "ab":
                await pool.enqueue_job("poll", _job_id=name)
            await arq.Worker([arq.func(poll, name="poll")], redis_pool=pool, max_tries=99, handle_signals=False).main()
        await asyncio.sleep(1)


@scenario
def workload(world):
    early = []
    world.host("redis", Redis(settings={"appendonly": "yes"}))
    for name in ("one", "other"):
        world.host(name, lambda: worker(early))
    under_faults(world)
    assert not early, "a job ran before its time"
