"""The steps that the scenarios in this folder share."""

from gossamer.sim import Nemesis, World, draw_plan

# After a partition, TCP may wait two minutes before it retransmits.
RECOVERY_S = 180


def inject_faults(
    world: World, seconds: float = 10, classes: list[str] | None = None, storm: bool | None = None
) -> None:
    """Let the seed choose faults. Afterwards, the network is healthy and all machines are on."""
    nemesis = Nemesis(world, draw_plan(world, seconds, classes, storm=storm))
    nemesis.run(seconds)
    nemesis.end()


def check_recovery(world: World, received: list) -> None:
    """Check that a program appends to ``received`` before the faults, and again after them."""
    world.run_until(lambda: len(received) > 0, within=30)
    inject_faults(world)
    world.run_for(5)  # messages that were already on their way do not show a recovery
    received.clear()
    world.run_until(lambda: len(received) > 0, within=RECOVERY_S)
