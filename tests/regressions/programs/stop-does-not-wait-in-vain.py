"""A handler stops its node with a long grace. The node has no disk, an open stream, and a durable
message for a member that is offline. None of these may delay the stop."""

import asyncio
from contextlib import suppress

from gossamer import MeshError
from gossamer.sim import World

stopped = []


async def follow(reader, to) -> None:
    with suppress(MeshError):
        await anext(reader.stream(to, "news"))


with World(seed=1) as world:
    admin, mailer = world.spawn(2)
    (worker,) = world.spawn(1, data=None)
    node = worker.node

    @node.on("news")
    async def news(request):
        yield await asyncio.Event().wait()

    @node.on_message
    async def shut_down(message) -> None:
        await node.stop(grace=60)
        stopped.append(True)

    world.run_for(3)
    world.start(follow(admin.node, node.id))
    mailer.stop()
    world.run_for(1)
    world.run(node.send(mailer.name, "mail", durable=True))
    world.run(admin.node.send(node.id, "stop"))
    world.run_until(lambda: stopped, within=3)
