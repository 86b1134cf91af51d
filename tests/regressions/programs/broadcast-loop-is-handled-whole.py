"""A loop broadcasts 1,000 prices on a healthy network. The handler only appends to a list.
Each must be handled once, unless its `broadcast` raised an error."""

import sys
from contextlib import suppress

from gossamer import MeshError
from gossamer.sim import World

sent = []
handled = []


async def announce(node) -> None:
    for price in range(1000):
        with suppress(MeshError):
            await node.broadcast(price)
            sent.append(price)


with World(seed=1) as world:
    office, till = world.spawn(2)

    @till.node.on_message
    async def receive(message) -> None:
        handled.append(message.body)

    world.run_for(3)
    world.run(announce(office.node))
    world.run_for(20)
is_wrong = not sent or sorted(handled) != sent
print(
    "wrong:" if is_wrong else "right:", f"{len(sent)} were broadcast without an error, and {len(handled)} were handled"
)
sys.exit(is_wrong)
