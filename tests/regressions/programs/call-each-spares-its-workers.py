"""`call_each` sends at most 64 calls at once, and an item that hangs blocks only one worker."""

import asyncio
import time

from gossamer import Agent, RequestTimeout
from gossamer.sim import World

connections = set()


def worker():
    agent = Agent("worker")

    @agent.capability("query", max_concurrency=50)
    async def query(number: int) -> int:
        connections.add(number)
        assert len(connections) <= 64, "the database has too many connections"
        await asyncio.sleep(1)
        connections.remove(number)
        return number

    @agent.capability("parse", max_concurrency=1, idempotent=True)
    def parse(number: int) -> int:
        time.sleep(100 if number == 3 else 1)
        return number

    return agent


with World(seed=1) as world:
    desk, *workers = world.spawn(4)
    for each in workers:
        each.node.add(worker())
    world.run_for(15)
    assert world.run(desk.node.call_each("query", range(150))) == [*range(150)]
    results = world.run(desk.node.call_each("parse", range(40), timeout=5, return_exceptions=True))
    assert isinstance(results.pop(3), RequestTimeout)
    assert results == [0, 1, 2, *range(4, 40)]
