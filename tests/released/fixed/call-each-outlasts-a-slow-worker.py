"""An idempotent item that times out on a slow worker is repeated on another."""

import asyncio

from gossamer import Agent
from gossamer.sim import World

runs = []


def worker(seconds, **offered):
    agent = Agent("worker")

    @agent.capability("work", max_concurrency=1, **offered)
    async def work(number: int) -> int:
        runs.append(number)
        return await asyncio.sleep(seconds, number)

    return agent


with World(seed=1) as world:
    desk, fast, slow = world.spawn(3)
    fast.node.add(worker(1, idempotent=True))
    slow.node.add(worker(100, idempotent=True))
    world.run_for(15)
    assert world.run(desk.node.call_each("work", range(8), timeout=5)) == [*range(8)]
