"""A node that restarts often on a slow network is not taken for a clone of itself."""

import logging
from random import Random

from gossamer import SpaceReadOnly
from gossamer.sim import World


def is_ever_refused(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        _, restarting = world.spawn(2)
        world.run_for(1)
        world.latency(0.01, tail=0.7, tail_chance=0.4)
        for _ in range(40):
            restarting.crash()
            restarting.restart()
            for _ in range(rng.randint(1, 20)):
                world.run_for(0.1)
                try:
                    world.run_in(restarting, write(restarting.node))
                except SpaceReadOnly:
                    return True
    return False


async def write(node):
    node.counter("visits").increment()


logging.disable()
assert not [seed for seed in range(4) if is_ever_refused(seed)]
