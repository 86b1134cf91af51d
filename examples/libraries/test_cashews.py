"""The client-side cache of cashews.

Promise: the backend's docstring says that Redis invalidates the copies in each client's memory.
"""

import asyncio

from cashews import Cache
from common import RECOVERY_S, inject_faults
from jobs import FAULTS, quiet_redis

from gossamer.sim import World, scenario


def connect() -> Cache:
    cache = Cache()
    cache.setup("redis://db", client_side=True, suppress=False)
    return cache


async def read(prices: list) -> None:
    cache = connect()
    while True:
        prices.append(await cache.get("price"))
        await asyncio.sleep(1)


async def write(price: int) -> None:
    cache = connect()
    await cache.set("price", price)
    await cache.close()


@scenario
def test_cashews(world: World) -> None:
    """The reader sees each new price, before the faults and after them."""
    prices = []
    world.tolerate(Exception)
    world.host("db", quiet_redis())
    world.run(write(1))
    world.host("reader", lambda: read(prices), restart=True)
    world.run_until(lambda: 1 in prices, within=30)
    world.run(write(2))
    world.run_until(lambda: 2 in prices, within=10)
    inject_faults(world, classes=FAULTS)
    world.run_for(5)
    world.run(write(3))
    world.run_until(lambda: 3 in prices, within=RECOVERY_S)
