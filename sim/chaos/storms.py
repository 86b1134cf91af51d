"""Decides which plans are storms, and whether a storm has tested anything. ``draws.py`` draws their faults."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossamer.sim.world import World

NO_STORM = (
    "no storm was tested: it needs a Nemesis that runs a plan from draw_plan, "
    "without storm=False, and a fault of that plan must take effect"
)

# The pytest plugin sets the first for ``--sim-storm``. It reads and resets the second after each phase of a test.
is_requested = False
has_recently_struck = False


def wants_storm(world: World, storm: bool | None) -> bool:
    """Whether the next plan of ``world`` is a storm. ``storm`` is the argument of ``draw_plan``."""
    if storm is not None:
        return storm
    if world.plan.is_storm is not None:
        return world.plan.is_storm
    is_replay = world.plan.faults is not None
    return world.seed.value % 2 == 1 or (is_requested and not is_replay)


def has_struck(world: World) -> bool:
    """Whether any fault of a storm has taken effect in ``world``."""
    names = {planned.name for planned in world.planned if planned.draw in world._storms}
    return any(fault.fired and fault.key.partition("#")[0] in names for fault in world.faults)


def note_effect(world: World) -> None:
    """Record for the pytest plugin whether a storm has struck ``world``, which is ending."""
    global has_recently_struck
    has_recently_struck |= has_struck(world)
