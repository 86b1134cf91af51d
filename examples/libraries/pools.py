"""What the scenarios of process pools share."""

import time
from concurrent.futures import Future
from pathlib import Path

from common import RECOVERY_S, inject_faults

from gossamer.sim import World

PAGES = range(4)


def render(page: int) -> bytes:
    """A task for a worker. Its result has up to 150 kB."""
    time.sleep(0.2)
    return bytes(50_000 * page)


def upload(future: Future) -> None:
    """A callback for a finished task."""
    time.sleep(0.1)


def finish_batch(futures: list[Future]) -> None:
    for future in futures:
        future.add_done_callback(upload)
    for future in futures:
        future.result()
    Path("finished").touch()


def check_batches(world: World, program: str, *reload: str, storm: bool | None = None) -> None:
    """Check that ``program`` calls ``finish_batch`` before the kills and pauses, and again after them.

    Each process gets its own copy of the packages in ``reload``, and faults are also injected in their code.
    """
    finished = world.host("app", program, restart=True, reload=reload).path("finished")
    world.run_until(finished.exists, within=30)
    inject_faults(world, classes=["kill", "pause"], storm=storm)
    world.run_for(5)  # a batch that was almost finished does not show a recovery
    finished.unlink()
    world.run_until(finished.exists, within=RECOVERY_S)
