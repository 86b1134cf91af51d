"""A member is online, but its disk stores nothing. The other still compacts, so a newcomer fetches only the values."""

from random import Random

from gossamer.sim import World

rng = Random(1)
with World(seed=1) as world:
    office, kiosk = world.spawn(2)
    world.run_for(5)
    with kiosk.failing_disk():
        for _ in range(60):
            picture = rng.randbytes(200_000)
            office.node.register("camera").set(picture)
            world.run_for(1)
        world.bandwidth(200_000)
        (laptop,) = world.spawn(1)
        world.run_until(lambda: laptop.node.register("camera").value == picture, within=15)
