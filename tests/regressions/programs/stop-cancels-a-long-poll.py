"""A handler waits for news that never come. A stop without a grace period must cancel it without delay."""

import asyncio
from contextlib import suppress

from gossamer import MeshError
from gossamer.sim import World


async def poll(node, to) -> None:
    with suppress(MeshError):
        await node.request(to, "news", timeout=600)


with World(seed=1) as world:
    web, backend = world.spawn(2)

    @backend.node.on("news")
    async def news(request) -> None:
        await asyncio.Event().wait()

    world.run_for(3)
    world.start(poll(web.node, backend.node.id))
    world.run_for(1)
    began = world.now
    world.run(backend.node.stop(grace=0))
    took = world.now - began
assert took < 3, f"the stop took {took:.1f} s"
