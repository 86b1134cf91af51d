"""A stop with a grace answers the running request, and refuses a later one before it runs."""

import asyncio

from gossamer import Busy
from gossamer.sim import World


async def ask_twice(node, to) -> list:
    first = asyncio.create_task(node.request(to, "price"))
    await asyncio.sleep(1)
    return await asyncio.gather(first, node.request(to, "price"), return_exceptions=True)


with World(seed=1) as world:
    web, backend = world.spawn(2)
    backend.node.on("price")(lambda request: asyncio.sleep(2, 7))
    world.run_for(3)
    asking = world.start_in(web, ask_twice(web.node, backend.name))
    world.run_for(0.5)
    world.run_in(backend, backend.node.stop(grace=10))
    world.run_until(asking.done)
    first, second = asking.result()
    assert first == 7
    assert isinstance(second, Busy)
