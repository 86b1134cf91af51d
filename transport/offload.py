"""Lets a coroutine await ``Env.offload``. Unlike ``asyncio.to_thread``, this uses the node's own threads."""

import asyncio
from collections.abc import Callable
from functools import partial

from gossamer.transport.base import Env, Thread
from gossamer.transport.tasks import settle_if_pending


async def offloaded[T](env: Env, work: Callable[[], T], thread: Thread = Thread.SHORT, *, to_end: bool = False) -> T:
    """Run ``work`` on ``thread``, and return its result or raise its exception.

    Cancellation cannot stop ``work``. With ``to_end``, the cancellation is delayed until ``work`` has finished.
    """
    outcome: asyncio.Future[T] = asyncio.get_running_loop().create_future()
    env.offload(work, partial(settle_if_pending, outcome), thread)
    return await (finished(outcome) if to_end else outcome)


async def finished[T](outcome: asyncio.Future[T]) -> T:
    """Return the result of ``outcome``. A cancellation is delayed until that is done."""
    cancellation: asyncio.CancelledError | None = None
    while not outcome.done():
        try:
            await asyncio.wait((outcome,))
        except asyncio.CancelledError as cancelled:
            cancellation = cancelled
    if cancellation is not None:
        outcome.exception()  # so that asyncio does not log it as never retrieved
        raise cancellation
    return outcome.result()
