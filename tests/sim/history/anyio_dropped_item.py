"""agronholm/anyio#728: a memory stream drops an item that is sent while its receiver is being cancelled."""

import asyncio
import itertools
import random

import anyio

from gossamer.sim import scenario
from tests.sim.history.parts import under_faults


async def app():
    sender, receiver = anyio.create_memory_object_stream(100)

    async def produce():
        for number in itertools.count():
            await anyio.sleep(random.uniform(0.05, 0.8))
            await sender.send(number)

    async def consume():
        expected = 0
        while True:
            with anyio.move_on_after(0.5):  # as a batcher does, which flushes when idle
                assert await receiver.receive() == expected, "an item was dropped"
                expected += 1

    await asyncio.gather(produce(), consume())


@scenario
def workload(world):
    world.host("app", app)
    under_faults(world)
