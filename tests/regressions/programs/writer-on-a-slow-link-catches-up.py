"""A kiosk on a slow link keeps writing while it lags behind. It loses nothing, and catches up."""

import logging
from dataclasses import dataclass
from random import Random

from gossamer.sim import World

logging.disable(logging.CRITICAL)
rng = Random(1)


@dataclass
class Scan:
    image: bytes


with World(seed=1) as world:
    office, kiosk = world.spawn(2)
    scans = office.node.table("scans", Scan)
    beats = kiosk.node.counter("beats")
    world.run_for(5)
    world.bandwidth(8000)
    written = {}
    for _ in range(8):
        written = {str(key): Scan(rng.randbytes(30_000)) for key in range(4)}
        scans.update(written)
        beats.increment()
        world.run_for(1)
    count = 8
    while dict(kiosk.node.table("scans", Scan).items()) != written:
        assert world.now < 200, "the kiosk has not caught up"
        beats.increment()
        count += 1
        world.run_for(2)
    world.run_for(30)
    assert office.node.counter("beats").value == count
