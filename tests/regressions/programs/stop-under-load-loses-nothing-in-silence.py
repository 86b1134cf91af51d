"""Each message to a node that stops is handled, or counted as dropped."""

import asyncio
from contextlib import suppress

from gossamer import NotReached
from gossamer.sim import World

sent = []
handled = []


async def produce(node, to) -> None:
    with suppress(NotReached):
        while True:
            sent.append(await node.send(to, "job"))
            await asyncio.sleep(0.003)


with World(seed=1) as world:
    web, backend = world.spawn(2)
    nodes = [web.node, backend.node]
    backend.node.on_message(lambda message: handled.append(message))
    world.run_for(3)
    world.latency(0.001, least=0.02)
    world.start_in(web, produce(web.node, backend.name))
    world.run_for(0.2)
    backend.stop()
    world.run_for(3)
    assert len(sent) == len(handled) + sum(sum(node.dropped.values()) for node in nodes)
