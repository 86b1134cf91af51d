"""A node is stopped in order, with a grace of 10 s, while it handles five messages of 0.5 s each.
They must finish."""

import asyncio
import logging
import sys

from gossamer.sim import World

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)
stored = []

with World(seed=1) as world:
    till, server = world.spawn(2)
    node = server.node

    @node.on_message
    async def store(message) -> None:
        await asyncio.sleep(0.5)
        stored.append(message.body)

    world.run_for(3)
    for sale in range(5):
        world.run(till.node.send(node.id, sale))
    world.run_for(0.1)
    world.run(node.stop(grace=10))
    world.run_for(5)
    dropped = {**node.dropped, **till.node.dropped}
is_wrong = len(stored) < 5
print(
    "wrong:" if is_wrong else "right:",
    f"{len(stored)} of 5 were stored; counted as dropped: {dropped}; warnings: {warnings}",
)
sys.exit(is_wrong)
