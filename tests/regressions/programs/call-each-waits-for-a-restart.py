"""The only worker restarts for two seconds during a job, as all do at a reload. The job should continue.
The worker declares more slots than a node has for requests, which must not end the job either."""

import asyncio
import logging
import sys

from gossamer import Agent, MeshError, Node
from gossamer.sim import World

logging.disable(logging.CRITICAL)
ITEMS = [*range(600)]


def program(name, **options):
    agent = Agent("crawler")

    @agent.capability("fetch", idempotent=True, max_concurrency=1000)
    async def fetch(page: int) -> int:
        return await asyncio.sleep(3, page)

    node = Node(name, **options)
    node.add(agent)
    return node


async def job(node):
    try:
        return await node.call_each("fetch", ITEMS)
    except MeshError as error:
        return error


with World(seed=1) as world:
    (desk,) = world.spawn(names=["desk"])
    (worker,) = world.spawn(names=["worker"], program=program)
    world.run_for(15)
    running = world.start_in(desk, job(desk.node))
    world.run_for(4)
    worker.stop()
    world.run_for(2)
    worker.restart()
    world.run_until(running.done, within=600)
    result = running.result()
if isinstance(result, MeshError):
    sys.exit(f"FAIL: {type(result).__name__} ended the job after {len(result.results)} of {len(ITEMS)} items")
assert result == ITEMS
print("ok")
