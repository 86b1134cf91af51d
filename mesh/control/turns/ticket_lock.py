"""A fair lock for tasks and for the calls of ``caller_thread``, which get it without their loop if it is free."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.control.caller_thread import after_interrupt, to_loop


class TicketLock:
    """The first ticket in its queue holds it. Each change of the queue is one call, and so needs no other lock."""

    def __init__(self) -> None:
        self._queue: deque[Ticket] = deque()

    def ticket(self) -> Ticket:
        return Ticket(self._queue)


class Ticket:
    """One use of a ``TicketLock``. It exists before the lock is taken, so that no interruption can lose the lock."""

    def __init__(self, queue: deque[Ticket]) -> None:
        self.is_released = False
        self._queue = queue
        self._wake: Callable[[], object] | None = None  # once it waits

    async def acquire(self, timeout_s: float | None) -> bool:
        """Return False after the timeout, or if it was released meanwhile. Call ``release`` in any case."""
        after_interrupt(self.release)
        self._queue.append(self)
        if not self._is_decided():
            await to_loop()
            changed = asyncio.Event()
            self._wake = partial(asyncio.get_running_loop().call_soon_threadsafe, changed.set)
            if not await wait_until(self._is_decided, changed, timeout_s):
                return False
        return not self.is_released

    def release(self) -> None:
        """Leave the queue. Any thread may call this, any number of times."""
        self.is_released = True
        with suppress(ValueError):
            self._queue.remove(self)
            self._notify()
        if (first := self._first()) is not None:
            first._notify()

    def _is_decided(self) -> bool:
        return self.is_released or self._first() is self

    def _first(self) -> Ticket | None:
        try:
            return self._queue[0]
        except IndexError:
            return None

    def _notify(self) -> None:
        if self._wake is not None:
            with suppress(RuntimeError):  # its loop is closed
                self._wake()
