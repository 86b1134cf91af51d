"""uvicorn with two workers.

Promise: its process manager restarts workers that die or get stuck.
"""

from pid_app import check_workers

from gossamer.sim import World, scenario


@scenario
def test_uvicorn(world: World) -> None:
    """Two workers respond again after the faults."""
    arguments = ["pid_app:app", "--host=0.0.0.0", "--workers=2", "--lifespan=off", "--log-level=warning"]
    world.host("web", "uvicorn", args=arguments, restart=True)
    check_workers(world)
