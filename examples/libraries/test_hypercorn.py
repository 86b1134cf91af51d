"""Hypercorn with two workers.

Promise: a worker restarts after ``--max-requests``. Hypercorn does not promise to replace a killed worker,
so it runs under a supervisor.
"""

from pid_app import check_workers

from gossamer.sim import World, scenario


@scenario
def test_hypercorn(world: World) -> None:
    """Two workers respond again after the faults."""
    arguments = ["pid_app:app", "--bind=0.0.0.0:8000", "--workers=2", "--max-requests=10", "--log-level=warning"]
    world.host("web", "hypercorn", args=arguments, restart=True)
    check_workers(world)
