"""ProcessPoolExecutor of the standard library.

Promise: its manual says that when a worker terminates abruptly, BrokenProcessPool is raised, where older
versions would "freeze or deadlock".
"""

from concurrent.futures.process import BrokenProcessPool, ProcessPoolExecutor
from contextlib import suppress
from multiprocessing import get_context

from pools import PAGES, check_batches, finish_batch, render

from gossamer.sim import World, scenario


def render_pages() -> None:
    while True:
        with suppress(BrokenProcessPool), ProcessPoolExecutor(2, get_context("spawn")) as executor:
            while True:
                finish_batch([executor.submit(render, page) for page in PAGES])


@scenario
def test_process_pool_executor(world: World) -> None:
    """A batch returns or raises, and a broken executor shuts down."""
    check_batches(world, "test_process_pool_executor:render_pages")
