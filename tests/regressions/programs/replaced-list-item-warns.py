"""Two waiters change different fields of one order line, with `dataclasses.replace` inside `edit`.

0.4 documented that an assigned item is matched by its first field, and gave one line with both changes.
0.5 documents it as a new item. That may stay, if a warning names the table and the field `id`.
Removing a line and appending another must still give a new line, as in 0.5.
"""

import logging
import re
import sys
from dataclasses import dataclass, replace

from gossamer.sim import World, converged

warnings = []
handler = logging.Handler(logging.WARNING)
handler.emit = lambda record: warnings.append(record.getMessage())
logging.getLogger("gossamer").addHandler(handler)


@dataclass
class Line:
    dish: str
    count: int = 1
    note: str = ""


@dataclass
class Order:
    lines: list[Line]


with World(seed=1) as world:
    bar, hall = (each.node.table("orders", Order) for each in world.spawn(2))
    bar.update({id: Order([Line("tea")]) for id in ("assigned", "appended")})
    world.run_until(converged, within=60)
    for orders, change in ((bar, {"count": 2}), (hall, {"note": "hot"})):
        with orders.edit("assigned") as order:
            order.lines[0] = replace(order.lines[0], **change)
        with orders.edit("appended") as order:
            order.lines.remove(Line("tea"))
            order.lines.append(Line("tea", **change))
    world.run_for(5)
    world.run_until(converged, within=60)
    assigned, appended = bar["assigned"].lines, bar["appended"].lines

is_told = any("orders" in text and re.search(r"\bid\b", text) for text in warnings)
if assigned != [Line("tea", 2, "hot")] and not is_told:
    sys.exit(f"one line was edited by two waiters, and without a warning the order now has {assigned}")
if len(appended) != 2:
    sys.exit(f"two lines were appended, and the order has {appended}")
