"""The optimistic lock of aiocache, on Redis.

Promise: the docstring of ``OptimisticLock`` says that ``cas`` raises if the value has changed.
"""

import asyncio
from contextlib import suppress

from aiocache import RedisCache
from aiocache.lock import OptimisticLock, OptimisticLockError
from common import RECOVERY_S, inject_faults
from jobs import FAULTS, quiet_redis

from gossamer.sim import World, scenario


async def count(written: list) -> None:
    cache = RedisCache(endpoint="db")
    with suppress(ValueError):  # the key exists
        await cache.add("counter", 0)
    while True:
        with suppress(OptimisticLockError, TimeoutError):
            async with OptimisticLock(cache, "counter") as lock:
                value = await cache.get("counter") + 1
                await asyncio.sleep(1.5)
                await lock.cas(value)
                written.append(value)


@scenario
def test_aiocache(world: World) -> None:
    """Two clients increment a counter, and never write the same value."""
    written = []
    world.host("db", quiet_redis())
    for name in ("first", "second"):
        world.host(name, lambda: count(written), restart=True)
    inject_faults(world, classes=FAULTS)
    before = len(written)
    world.run_until(lambda: len(written) > before + 1, within=RECOVERY_S)
    assert len(set(written)) == len(written)
