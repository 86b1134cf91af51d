"""Pebble's ProcessPool.

Promise: a task whose worker dies raises ProcessExpired, and one that outlasts its timeout raises TimeoutError.
The pool replaces the worker.
"""

from multiprocessing import get_context

from pebble import ProcessExpired, ProcessPool
from pools import PAGES, check_batches, finish_batch, render

from gossamer.sim import World, scenario


def render_pages() -> None:
    with ProcessPool(2, context=get_context("spawn")) as pool:
        while True:
            try:
                finish_batch([pool.schedule(render, [page], timeout=3) for page in PAGES])
            except ProcessExpired, TimeoutError:
                continue
            except RuntimeError as error:
                raise AssertionError(f"the whole pool is broken: {error}") from error


@scenario
def test_pebble(world: World) -> None:
    """Each task returns or raises, and later tasks succeed."""
    check_batches(world, "test_pebble:render_pages", "pebble")
