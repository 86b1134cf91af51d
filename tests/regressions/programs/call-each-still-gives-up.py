"""`call_each` repeats no timed-out call with effects, and does not wait for ever for workers that have left."""

import asyncio

from gossamer import Agent, MeshError, NoProvider, RequestTimeout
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
    fast.node.add(worker(1))
    slow.node.add(worker(100))
    world.run_for(15)
    results = world.run(desk.node.call_each("work", range(4), timeout=5, return_exceptions=True))
    assert any(isinstance(result, RequestTimeout) for result in results)
    assert sorted(runs) == [*range(4)]

    (error,) = world.run(desk.node.call_each("misspelt", [1], return_exceptions=True), within=1)
    assert isinstance(error, NoProvider)

    slow.stop()
    job = world.start_in(desk, desk.node.call_each("work", range(50), timeout=None, return_exceptions=True))
    world.run_for(3)
    fast.stop()
    world.run_until(job.done, within=60)
    assert 0 < sum(isinstance(result, MeshError) for result in job.result()) < 50
