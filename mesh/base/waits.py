"""Waits for an event or a condition, and retries.

Each wait returns False when its timeout passes, and has no limit if that is None. Inside ``with Upkeep():`` its timers
are marked as periodic work, which the simulator may skip.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from math import inf

from gossamer.transport.backoff import Backoff
from gossamer.transport.upkeep import Upkeep, never

type NextCheck = Callable[[], Awaitable[bool]]

RECHECK_S = 0.01  # the shortest time between two wake-ups of one waiter, however busy its node is


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> bool:
    """Wait until ``event`` is set. It is not cleared."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            return await event.wait()
    return False


async def wait_until(
    condition: Callable[[], object], wake: asyncio.Event | float | NextCheck, timeout_s: float | None = None
) -> bool:
    """Wait until ``condition()`` is true.

    ``wake`` is an event that every change of the condition must set, and that this wait clears. Where no such event
    exists, it is the polling interval in seconds. A wait with a schedule of its own passes a function, which returns
    True when the next check is due, or False to give up.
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
        elif callable(wake):
            if not await wake():
                return False
        else:
            await asyncio.sleep(wake)
    return True


class Progress:
    """Wakes the calls that wait for a node's own state: its members, links, logs, handlers and joining.

    Their conditions span several parts of the node, so these share one event. ``notify`` only sets a flag, and may come
    before or after the change, within the same turn of the loop. Each ``due_in`` returns the seconds until time alone
    may change a condition.
    """

    def __init__(self) -> None:
        self.due_in: Callable[[], float] = never  # for all waiters; the search for the mesh sets it
        self._changed = asyncio.Event()
        self.notify = self._changed.set

    async def wait_until(
        self, condition: Callable[[], object], timeout_s: float | None = None, due_in: Callable[[], float] = never
    ) -> bool:
        """Call ``wait_until`` with a check after ``notify``, when a ``due_in`` has passed, and at the timeout."""
        if condition():
            return True
        clock = asyncio.get_running_loop().time
        deadline = inf if timeout_s is None else clock() + timeout_s
        woken_at = clock() - RECHECK_S

        def next_due_at() -> float:
            return min(deadline, clock() + min(self.due_in(), due_in()))

        # This is computed before each check, or a time that passes between the two would be missed.
        due_at = next_due_at()

        async def next_check() -> bool:
            nonlocal due_at, woken_at
            if clock() >= deadline:
                return False
            self._changed.clear()
            await wait_for_event(self._changed, None if due_at == inf else due_at - clock())
            await asyncio.sleep(min(woken_at + RECHECK_S, deadline) - clock())
            woken_at = clock()
            due_at = next_due_at()
            return True

        return await wait_until(condition, next_check)


async def retry[T](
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
