"""Tests that wall clocks only order concurrent writes, so that a wrong one does no other harm."""

from __future__ import annotations

from gossamer.sim.convergence import converged, everybody_sees_everybody
from gossamer.sim.scenario import scenario
from gossamer.sim.world import World

DAY_S = 86_400.0


@scenario(nodes=3, seeds=range(5))
def clock_jump(world: World) -> None:
    """A node restarts with its clock a day behind or a year ahead. It keeps working, and a later write still wins."""
    world.run_until(everybody_sees_everybody, within=10.0)
    a, b, c = world.nodes
    for offset in (-DAY_S, 365 * DAY_S, 0.0):
        a.node.register("r").set(f"before {offset}")
        world.run_until(converged)
        a.crash()
        a.skew(offset)
        a.restart()
        a.node.register("r").set(f"after {offset}")
        world.run_until(converged)
        world.run_until(everybody_sees_everybody)
        b.node.register("r").set(f"answer {offset}")  # causally later, so it wins whatever the timestamps
        world.run_until(converged)
        assert {node.node.register("r").value for node in (a, b, c)} == {f"answer {offset}"}
    a.crash()
    a.restart()
    world.run_until(converged)
