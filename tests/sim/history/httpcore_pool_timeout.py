"""encode/httpcore#502: a request that has timed out in the pool's queue stays, and takes a connection for good."""

import asyncio
import contextlib
import random

import httpcore

from gossamer.sim import scenario
from tests.sim.history.parts import http_server, under_faults


async def app(served):
    pool = httpcore.AsyncConnectionPool(max_connections=2)
    timeout = {"connect": 1, "read": 1, "write": 1, "pool": 1}

    async def request():
        await pool.request("GET", "http://api/", extensions={"timeout": timeout})

    async def user():
        while True:
            with contextlib.suppress(Exception):
                await request()
                served.append(1)
            await asyncio.sleep(random.uniform(0.1, 1))

    await asyncio.gather(*(user() for _ in range(4)))


@scenario
def workload(world):
    served = []
    world.host("api", http_server)
    world.host("app", lambda: app(served))
    under_faults(world)
    world.run_for(2)
    served.clear()

    def recovers():
        return served

    world.run_until(recovers, within=60)
