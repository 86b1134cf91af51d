"""The Pool of aiomultiprocess.

Promise: with ``maxtasksperchild``, the pool replaces its workers and goes on. It promises nothing about kills.
"""

import asyncio
from contextlib import suppress

from aiomultiprocess import Pool
from pools import PAGES, check_batches, finish_batch

from gossamer.sim import World, scenario


async def fetch(page: int) -> int:
    await asyncio.sleep(0.2)
    return page


async def fetch_pages() -> None:
    async with Pool(2, maxtasksperchild=10) as pool:
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(pool.map(fetch, PAGES), 5)
                finish_batch([])


@scenario
def test_aiomultiprocess(world: World) -> None:
    """A batch may be lost with its worker, but later batches succeed."""
    check_batches(world, "test_aiomultiprocess:fetch_pages", "aiomultiprocess")
