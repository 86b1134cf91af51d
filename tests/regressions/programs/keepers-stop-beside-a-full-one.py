"""Keepers that stop together do not wait a minute for each other, if the remaining one has a full disk."""

from random import Random

from gossamer.sim import World

with World(seed=1) as world:
    full, *others = world.spawn(3)
    world.run_for(3)
    with full.failing_disk():
        for seed in range(40):
            world.run_in(others[0], others[0].node.blobs.put(Random(seed).randbytes(100)))
        stops = [world.start_in(host, host.node.stop()) for host in others]
        world.run_until(lambda: all(stop.done() for stop in stops), within=20)
