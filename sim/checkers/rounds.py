"""Checks liveness: once the overlay is connected again, all nodes converge within N rounds of anti-entropy.

One limit in seconds would have to allow for the back-off of dialing, and would then hide a slow repair.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from gossamer.sim.checkers.overlay import connected
from gossamer.sim.convergence import converged

if TYPE_CHECKING:
    from gossamer.sim.world import World

LINKS_WITHIN_S = 40.0  # a dial that failed is tried again within 30 s


def demand_rounds(world: World, rounds: int, links_within: float = LINKS_WITHIN_S) -> float:
    """Wait for the links, and then at most ``rounds`` for convergence. Return the rounds taken, as a fraction.

    Raises ``NotReached``.
    """
    from gossamer.mesh.protocol.antientropy import AntiEntropyConfig

    round_s = AntiEntropyConfig().round_s
    world.run_until(connected, within=links_within)
    return world.run_until(converged, within=rounds * round_s) / round_s
