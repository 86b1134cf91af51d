"""python-redis-lock.

Promise: the README says that ``auto_renewal`` holds the lock for as long as the process runs.
No lock can do that through an outage that outlasts its expiry, so the faults here are much shorter.
"""

import time

import redis
import redis_lock
from common import inject_faults
from jobs import NETWORK_FAULTS

from gossamer.sim import Redis, World, scenario


def hold() -> None:
    with redis_lock.Lock(redis.from_url("redis://db"), "report", expire=60, auto_renewal=True):
        time.sleep(3600)


@scenario
def test_redis_lock(world: World) -> None:
    """The lock outlasts network faults that end 12 s before it would expire."""
    server = Redis(settings={"appendonly": "yes"})
    world.tolerate(redis.RedisError)
    world.host("db", server)
    world.host("app", hold)
    world.run_for(38)  # the first renewal is due after 40 s
    assert server.query("EXISTS", "lock:report")
    inject_faults(world, classes=NETWORK_FAULTS)
    world.run_for(120)
    assert server.query("EXISTS", "lock:report"), "the lock expired while its holder was running"
