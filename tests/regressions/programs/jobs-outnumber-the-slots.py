"""Ten jobs share one slot, so a turn takes longer than their `timeout`. Then a job of short items runs
beside one whose items take longer than that `timeout`. All must finish."""

import asyncio

from gossamer import Agent
from gossamer.sim import World

agent = Agent("worker")


@agent.capability("work", max_concurrency=1)
async def work(seconds: int) -> int:
    return await asyncio.sleep(seconds, seconds)


async def main(node) -> None:
    assert await asyncio.gather(*(node.call_each("work", [5, 5]) for _ in range(10))) == [[5, 5]] * 10
    short = asyncio.create_task(node.call_each("work", [2] * 8))
    await asyncio.sleep(3)
    assert await asyncio.gather(short, node.call_each("work", [60], timeout=600)) == [[2] * 8, [60]]


with World(seed=1) as world:
    desk, worker = world.spawn(2)
    worker.node.add(agent)
    world.run_for(5)
    world.run(main(desk.node), within=300)
