"""A kiosk returns to a table that no longer fits its disk, and keeps writing. On 0.6 it never saw the deletes."""

import logging
from contextlib import suppress
from dataclasses import dataclass
from random import Random

from gossamer import MeshError
from gossamer.sim import World

logging.disable(logging.CRITICAL)
rng = Random(1)


@dataclass
class Scan:
    image: bytes


with World(seed=1) as world:
    office, kiosk = world.spawn(2)
    kiosk.machine.disk.capacity = 4 << 20
    scans = office.node.table("scans", Scan)
    scans["first"] = Scan(b"")
    world.run_for(5)
    kiosk.stop()
    for batch in range(50):
        scans.update({f"{batch}-{number}": Scan(rng.randbytes(5000)) for number in range(24)})
        world.run_for(0.1)
    world.run_for(60)
    kiosk.restart()
    world.run_for(10)
    for id in sorted(scans)[10:]:
        del scans[id]
    for _ in range(24):
        with suppress(MeshError):
            kiosk.node.counter("beats").increment()
            world.run_in(kiosk, kiosk.node.space().flush())
        world.run_for(5)
    count = len(kiosk.node.table("scans", Scan))
assert count == 10, count
