"""aio-libs/aiohttp#9670: a waiter for a connection times out just as it is woken. Later requests queue behind nobody,
and time out.
"""

import asyncio
import random

import aiohttp

from gossamer.sim import scenario
from tests.sim.history.parts import http_server, under_faults


async def app(results):
    connector = aiohttp.TCPConnector(limit=2)
    session = aiohttp.ClientSession(connector=connector, timeout=aiohttp.ClientTimeout(1))

    async def user():
        while True:
            try:
                async with session.get("http://api/") as response:
                    await response.read()
                results.append(True)
            except TimeoutError, aiohttp.ClientError:
                results.append(False)
            await asyncio.sleep(random.uniform(0.1, 0.5))

    await asyncio.gather(*(user() for _ in range(5)))


@scenario
def workload(world):
    results = []
    world.host("api", http_server)
    world.host("app", lambda: app(results))
    under_faults(world)
    world.run_for(3)
    results.clear()
    world.run_for(3)
    assert any(results), "all requests time out in front of an idle pool"
