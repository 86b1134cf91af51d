"""A script with a secret and a folder has no other member. Right: its stop takes well under the search's second."""

import asyncio
import sys

from gossamer import Node
from gossamer.sim import World


async def job(writes):
    began = asyncio.get_running_loop().time()
    async with Node(secret="correct horse battery staple", data="data") as node:
        if writes:
            node.counter("runs").increment()
    return asyncio.get_running_loop().time() - began


with World(seed=1) as world:
    host = world.host("laptop")
    writing, reading = (world.run_in(host, job(writes)) for writes in (True, False))
print(f"a run took {writing:.2f} s with a write, and {reading:.2f} s without")
sys.exit(max(writing, reading) > 0.3)
