"""A power cut during the commit of an ordinary write can still damage it, and the node continues."""

from gossamer.sim import World

torn = 0
for seed in range(10):
    with World(seed=seed) as world:
        (host,) = world.spawn(1)
        world.run_for(5)
        host.node.counter("n").increment()
        world.run_for(0.0001)
        host.crash("torn")
        host.restart()
        host.node.counter("other").increment()
        world.run_for(5)
        assert host.node.counter("n").value in (0, 1)
        assert host.node.counter("other").value == 1
        torn += world.stats["machines"].get("disk.torn", 0)
assert torn
