"""Fails on 0.5. Slow handlers of messages leave their sender's requests a place."""

import asyncio

from gossamer.sim import World


async def ask(node, to) -> int:
    for number in range(600):
        await node.send(to, number)
    return await node.request(to, "price", timeout=1)


with World(seed=1) as world:
    web, backend = world.spawn(2)
    backend.node.on("price")(lambda request: 7)
    backend.node.on_message(lambda message: asyncio.sleep(60))
    world.run_for(3)
    assert world.run(ask(web.node, backend.name)) == 7
