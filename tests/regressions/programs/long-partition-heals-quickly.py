"""Timers that back off must not delay the end of a partition, however many dials have timed out."""

from gossamer.sim import World

for seconds in (60, 67, 74, 81):
    with World(seed=1) as world:
        anna, bob = world.spawn(2)
        world.run_for(5)
        with world.partition([anna], [bob]):
            world.run_for(seconds)
        world.run(anna.node.wait_for_members(2, timeout=5))
