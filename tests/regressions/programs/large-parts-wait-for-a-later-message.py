"""The handlers of large messages wait for a small one that follows them. A limit on their memory would block it."""

import asyncio

from gossamer.sim import World

ROWS = [{"n": number, "till": "a"} for number in range(8000)]
is_committed = asyncio.Event()
stored = []


async def store(message) -> None:
    if message.body == "commit":
        is_committed.set()
    else:
        await is_committed.wait()
        stored.append(len(message.body))


with World(seed=1) as world:
    sender, receiver = world.spawn(2)
    receiver.node.on_message(store)
    world.run_for(3)
    for body in [*[ROWS] * 15, "commit"]:
        world.run(sender.node.send(receiver.name, body))
    world.run_for(10)
    assert stored == [len(ROWS)] * 15
