"""If all workers crash together, `call_each` spends one retry of an idempotent item, and not one for each worker."""

import asyncio

from gossamer import Agent
from gossamer.sim import World


async def square(number: int) -> int:
    return await asyncio.sleep(3, number**2)


def deploy(host):
    host.node.add(Agent("worker")).capability("square", max_concurrency=2, idempotent=True)(square)


with World(seed=1) as world:
    desk, *workers = world.spawn(4)
    for worker in workers:
        deploy(worker)
    world.run_for(2)
    job = world.start_in(desk, desk.node.call_each("square", range(6), retries=1))
    world.run_for(1)
    workers[0].crash()
    for worker in workers[1:]:
        worker.kill()
    world.run_for(8)
    for worker in workers:
        worker.restart()
        deploy(worker)
    world.run_until(job.done, within=60)
    assert job.result() == [number**2 for number in range(6)]
