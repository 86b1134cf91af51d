"""An idempotent item that kills each of its workers runs no more often than `retries` allows."""

import asyncio

from gossamer import Agent, AnswerLost
from gossamer.sim import World

victims = []


def deploy(host):
    @host.node.add(Agent("worker")).capability("parse", idempotent=True)
    async def parse(number: int) -> None:
        victims.append(host)
        await asyncio.sleep(20)


with World(seed=1) as world:
    desk, *workers = world.spawn(5)
    for worker in workers:
        deploy(worker)
    world.run_for(2)
    job = world.start_in(desk, desk.node.call_each("parse", [1], retries=1, return_exceptions=True))
    kills = 0
    while not job.done():
        world.run_for(0.5)
        for victim in victims[kills:]:
            victim.kill()
            kills += 1
    assert isinstance(job.result()[0], AnswerLost)
    assert kills <= 2
