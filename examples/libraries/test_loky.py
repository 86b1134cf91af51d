"""loky's reusable executor, on which joblib runs.

Promise: the README calls it a "deadlock free implementation" that reports crashes of workers as errors,
and ``get_reusable_executor`` replaces a broken executor.

Without psutil, loky would run pgrep.
"""

from contextlib import suppress

from loky import BrokenProcessPool, get_reusable_executor
from pools import PAGES, check_batches, finish_batch, render

from gossamer.sim import World, scenario


def render_pages() -> None:
    while True:
        with suppress(BrokenProcessPool):
            executor = get_reusable_executor(2)
            finish_batch([executor.submit(render, page) for page in PAGES])


@scenario
def test_loky(world: World) -> None:
    """A batch returns or raises, and later batches succeed."""
    check_batches(world, "test_loky:render_pages", "loky", storm=False)  # the manual names a plain seed
