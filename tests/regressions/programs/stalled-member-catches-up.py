"""A member's disk fails for a minute of large writes. Afterwards it has them all, and has kept its own."""

from random import Random

from gossamer.sim import World, converged

rng = Random(1)
with World(seed=1) as world:
    office, kiosk = world.spawn(2)
    kiosk.node.counter("sales").increment(7)
    world.run_for(5)
    with kiosk.failing_disk():
        for _ in range(60):
            office.node.register("camera").set(rng.randbytes(50_000))
            office.node.counter("sales").increment()
            world.run_for(1)
    world.run_until(converged, within=60)
    world.run(office.node.space().confirm("all", timeout=60), within=61)
    assert kiosk.node.counter("sales").value == 67 and not kiosk.node.space().rejected_writes()
