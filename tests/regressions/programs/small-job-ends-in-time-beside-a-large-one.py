"""A search embeds three texts with `timeout=5`, and has a fallback. A nightly job uses the same worker.

The search must not wait for the end of that job.
"""

import asyncio
import sys
from contextlib import suppress

from gossamer import Agent, ProvidersBusy
from gossamer.sim import World

agent = Agent("worker")


@agent.capability("embed", max_concurrency=2)
async def embed(text: int) -> int:
    await asyncio.sleep(1)
    return text


async def main(node) -> float:
    nightly = asyncio.create_task(node.call_each("embed", range(1200)))
    clock, waits = asyncio.get_running_loop().time, [0.0]
    while len(waits) < 4 and max(waits) < 20:
        await asyncio.sleep(5)
        began = clock()
        with suppress(ProvidersBusy):
            await node.call_each("embed", [1, 2, 3], timeout=5)
        waits.append(clock() - began)
    nightly.cancel()
    return max(waits)


with World(seed=3) as world:
    desk, worker = world.spawn(2)
    worker.node.add(agent)
    world.run_for(10)
    took = world.run(main(desk.node), within=3000)
sys.exit(0 if took < 20 else f"call_each of three items with timeout=5 took {took:.0f} s")
