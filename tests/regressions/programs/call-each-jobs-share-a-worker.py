"""Two jobs that each take longer than the `timeout` of a call both finish on one worker."""

import asyncio

from gossamer import Agent
from gossamer.sim import World

agent = Agent("worker")


@agent.capability("work", max_concurrency=2)
async def work(number: int) -> int:
    return await asyncio.sleep(1, number)


with World(seed=1) as world:
    worker, *desks = world.spawn(3)
    worker.node.add(agent)
    world.run_for(5)
    jobs = []
    for desk in desks:
        jobs.append(world.start_in(desk, desk.node.call_each("work", range(70))))
        world.run_for(0.1)
    world.run_until(lambda: all(job.done() for job in jobs), within=90)
    assert all(job.result() == [*range(70)] for job in jobs)
