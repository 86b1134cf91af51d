"""Handlers of messages run concurrently, and a request beyond their limit gets `Busy` at once."""

import asyncio

from gossamer import Busy
from gossamer.sim import World

begun = []


async def is_refused(node, to) -> bool:
    for number in range(512):
        await node.send(to, number)
    try:
        await node.request(to, "price", timeout=1)
    except Busy:
        return True
    return False


with World(seed=1) as world:
    web, backend = world.spawn(2)
    backend.node.on("price")(lambda request: 7)

    @backend.node.on_message
    async def work(message) -> None:
        begun.append(message.body)
        await asyncio.sleep(60)

    world.run_for(3)
    assert world.run(is_refused(web.node, backend.node.id))
    assert len(begun) == 512
