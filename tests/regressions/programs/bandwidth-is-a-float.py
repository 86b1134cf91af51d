"""A rate such as 1e6 limits a simulated link like the same integer."""

from gossamer.sim import World, converged

with World() as world:
    first, second = world.spawn(2)
    with world.bandwidth(1e6):
        first.node.register("greeting").set("hello")
        world.run_for(5)
        world.run_until(converged, within=20)
