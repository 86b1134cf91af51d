"""Handlers of requests run concurrently, and a request beyond their limit gets `Busy`."""

import asyncio

from gossamer import Busy
from gossamer.sim import World

begun = []


async def is_refused(node, to) -> bool:
    calls = [node.request(to, "work", number) for number in range(513)]
    results = await asyncio.gather(*calls, return_exceptions=True)
    return sum(isinstance(result, Busy) for result in results) == 1


with World(seed=1) as world:
    web, backend = world.spawn(2)

    @backend.node.on("work")
    async def work(request) -> None:
        begun.append(request.body)
        await asyncio.sleep(5)

    world.run_for(3)
    assert world.run(is_refused(web.node, backend.node.id))
    assert len(begun) == 512
