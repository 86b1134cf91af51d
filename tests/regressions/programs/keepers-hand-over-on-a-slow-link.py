"""Keepers that stop together hand all their blobs to the remaining one, even if that takes long."""

from random import Random

from gossamer.sim import World

with World(seed=1) as world:
    remaining, *others = world.spawn(3)
    world.run_for(3)
    contents = [Random(seed).randbytes(400_000) for seed in range(12)]
    refs = [world.run_in(others[0], others[0].node.blobs.put(content)) for content in contents]
    with world.bandwidth(100_000):
        stops = [world.start_in(host, host.node.stop()) for host in others]
        world.run_for(6)
        assert not all(stop.done() for stop in stops)
        world.run_until(lambda: all(stop.done() for stop in stops), within=90)
    assert [world.run_in(remaining, remaining.node.blobs.get(ref)) for ref in refs] == contents
