"""Two shops are never open together, and meet only through a hub with the role reader. In 0.6 the hub compacted what
the closed shop lacked, and that shop then refused the hub's snapshot.

Right: the hub keeps the writes until both shops have them."""

import sys
from dataclasses import dataclass
from random import Random

from gossamer.sim import World


@dataclass
class Sale:
    receipt: bytes


rng = Random(1)
with World(seed=1, invited=True) as world:
    world.partition(["north"], ["south"])
    (hub,) = world.spawn(names=["hub"], role="reader", discovery=False)
    north, south = world.spawn(names=["north", "south"], bootstrap=hub.node.addresses, discovery=False)
    world.run_for(10)
    south.stop()
    north.node.table("sales", Sale).update({str(n): Sale(rng.randbytes(800)) for n in range(2000)})
    world.run_for(30)
    north.stop()
    south.restart()
    world.run_for(60)
    count = len(south.node.table("sales", Sale))
if count != 2000:
    sys.exit(f"the second shop has {count} of 2000 records")
