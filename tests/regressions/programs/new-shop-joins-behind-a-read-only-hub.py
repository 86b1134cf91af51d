"""The hub has the role reader, and two shops behind NAT reach only the hub. The second shop joins after the first
compaction. It refuses the hub's snapshot, and cannot dial the first shop. In 0.6 it never got a record.

Right: it fetches the table from the first shop through the hub, as it does for a private space."""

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
    via = {"bootstrap": hub.node.addresses, "discovery": False}
    (north,) = world.spawn(names=["north"], role="admin", **via)
    north.node.table("sales", Sale).update({str(n): Sale(rng.randbytes(800)) for n in range(2000)})
    world.run_for(30)
    (south,) = world.spawn(names=["south"], **via)
    world.run_for(300)
    count = len(south.node.table("sales", Sale))
if count != 2000:
    sys.exit(f"after five minutes with all members online, the new shop has {count} of 2000 records")
