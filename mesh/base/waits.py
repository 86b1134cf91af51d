"""Waits for an event or a condition, and retries.

Each wait returns False when its timeout passes, and has no limit if that is None. Inside ``with Upkeep():`` its timers
are marked as periodic work, which the simulator may skip.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import TypeVar

from mesh.transport.backoff import Backoff
from mesh.transport.upkeep import Upkeep

T = TypeVar("T")


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until ``event`` is set. It is not cleared."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False


async def wait_until(
    condition: Callable[[], object], wake: asyncio.Event | float, timeout_s: float | None = None
) -> bool:
    """Wait until ``condition()`` is true.

    ``wake`` is an event that every change of the condition must set, and that this wait clears. Where no such event
    exists, it is the polling interval in seconds.
    """
    if timeout_s is not None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                return await wait_until(condition, wake)
        return False
    while not condition():
        if isinstance(wake, asyncio.Event):
            wake.clear()
            await wake.wait()
        else:
            await asyncio.sleep(wake)
    return True


async def retry(
    attempt: Callable[[], Awaitable[T]],
    errors: type[Exception] | tuple[type[Exception], ...],
    pause: Backoff | float,
    *,
    gives_up: Callable[[], bool] = lambda: False,
    on_failure: Callable[[Exception], None] = lambda _: None,
    is_upkeep: bool = False,
) -> T:
    """Repeat ``attempt`` while it raises one of ``errors``. Once ``gives_up()`` is true, that error is raised.

    ``is_upkeep`` marks only the pauses, since the simulator must not postpone the timers of an attempt.
    """
    while True:
        try:
            return await attempt()
        except errors as error:
            if gives_up():
                raise
            on_failure(error)
        with Upkeep() if is_upkeep else nullcontext():
            await asyncio.sleep(pause.next_s() if isinstance(pause, Backoff) else pause)
