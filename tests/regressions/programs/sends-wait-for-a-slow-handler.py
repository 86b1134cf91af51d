"""A loop sends 2,000 small rows. The handler stores each in 5 ms over one database connection. Nothing fails.
Each must be stored once, unless its `send` raised an error. The sender may be made to wait."""

import asyncio
import sys
from contextlib import suppress

from gossamer import MeshError
from gossamer.sim import World

sent = []
stored = []
connection = asyncio.Lock()


async def upload(node, to) -> None:
    for row in range(2000):
        with suppress(MeshError):
            await node.send(to, row)
            sent.append(row)


with World(seed=1) as world:
    reader, database = world.spawn(2)

    @database.node.on_message
    async def store(message) -> None:
        async with connection:
            await asyncio.sleep(0.005)
            stored.append(message.body)

    world.run_for(3)
    uploading = world.start(upload(reader.node, database.node.id))
    world.run_for(60)
    is_wrong = not uploading.done() or not sent or sorted(stored) != sent
print("wrong:" if is_wrong else "right:", f"{len(sent)} were sent without an error, and {len(stored)} were stored")
sys.exit(is_wrong)
