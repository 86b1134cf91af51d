"""A till's clock was five years ahead while it stored many sales. It is corrected, and the till is restarted.

A node that always continued from its newest stored timestamp would go on dating its sales five years ahead.
"""

import logging
import sys
from dataclasses import dataclass

from gossamer.sim import World

logging.disable(logging.WARNING)
YEAR_S = 365 * 86_400


@dataclass
class Sale:
    cents: int


with World(seed=1) as world:
    (till,) = world.spawn(1)
    with till.skew(5 * YEAR_S):
        sales = till.node.table("sales", Sale)
        early = [sales.add(Sale(cents)) for cents in range(3000)]
        world.run_for(20)
        till.stop()
    till.restart()
    sales = till.node.table("sales", Sale)
    late = [sales.add(Sale(cents)) for cents in range(50)]

if late != sorted(set(late)) or {len(id) for id in early + late} != {20}:
    sys.exit(f"the ids of add are {late}")
if late[-1] > early[0]:
    sys.exit("after a restart with the right time, sales are still dated five years ahead")
