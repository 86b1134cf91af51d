"""A branch on a steady link of 256 kbit/s reads 1.5 MB from the office through the hub, as `folder pull` does. The link
carries that in 47 s. 0.6 asked for eight parts at once, repeated each after 1.5 s, and discarded the late answers.

Right: it has the file within five minutes."""

import asyncio
import sys
from random import Random

from gossamer import MeshError
from gossamer.sim import World


async def fetch():
    while True:
        try:
            return await branch.node.blobs.get(ref)
        except MeshError:
            await asyncio.sleep(2)


with World(seed=1) as world:
    world.partition(["office"], ["branch"])
    (hub,) = world.spawn(names=["hub"], discovery=False, keeper=False)
    via = {"bootstrap": hub.node.addresses, "discovery": False}
    (office,) = world.spawn(names=["office"], **via)
    (branch,) = world.spawn(names=["branch"], keeper=False, **via)
    world.run_for(10)
    ref = world.run_in(office, office.node.blobs.put(Random(1).randbytes(1_500_000), copies=1))
    world.bandwidth(32_000, between=("hub", "branch"))
    world.latency(0.01, least=0.04, between=("hub", "branch"))
    job = world.start_in(branch, fetch())
    world.run_for(300)
    is_done = job.done()
    job.cancel()
if not is_done:
    sys.exit("after 300 s the branch still lacks a file that its link carries in 47 s")
