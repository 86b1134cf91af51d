"""Most shops have lost power, and one writes far more than a hub keeps for members that have stopped.

Right: the hub is in a minority, so it still compacts nothing, and the next shop gets all records from it."""

import sys
from random import Random

from gossamer import NodeConfig, StateConfig
from gossamer.sim import World

rng = Random(1)
options = {"discovery": False, "config": NodeConfig(state=StateConfig(fold_bytes=1024, absent_log_bytes_max=1024))}
with World(seed=1, invited=True) as world:
    (hub,) = world.spawn(names=["hub"], role="reader", **options)
    north, south, west = world.spawn(names=["north", "south", "west"], bootstrap=hub.node.addresses, **options)
    world.run_for(10)
    south.crash()
    west.crash()
    world.run_for(30)
    for number in range(200):
        north.node.map("sales")[str(number)] = rng.randbytes(800)
    world.run_for(30)
    north.stop()
    south.restart()
    world.run_for(60)
    count = len(south.node.map("sales"))
if count != 200:
    sys.exit(f"the second shop has {count} of 200 records")
