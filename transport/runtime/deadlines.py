"""Shares one event loop timer among the timeouts of all requests and handlers.

``asyncio.timeout`` sets and cancels a timer for each block, although nearly all blocks end in time. Here a block only
adds a row to a heap, and the timer is moved when a deadline is earlier than all others.
"""

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from contextvars import Context
from heapq import heapify, heappop, heappush
from math import inf
from typing import Any, Protocol

from gossamer.transport.base import Env
from gossamer.transport.tasks import OBSERVER

STALE_MIN = 128  # rows of ended blocks are removed when they outnumber the others by this many


class Limit(Protocol):
    """A running timeout: the part of the interface of ``asyncio.Timeout`` that callers use."""

    def expired(self) -> bool: ...

    def reschedule(self, when: float | None) -> None:
        """Move the deadline of a block that has not expired. None removes it."""


type Timeout = Callable[[float | None], AbstractAsyncContextManager[Limit]]


def timeout_of(env: Env) -> Timeout:
    """Return what stands for ``asyncio.timeout`` in ``env``. The simulator shares no timer, since it has to know for
    each deadline which process owns it, and whether it is upkeep."""
    return getattr(env, "timeout", asyncio.timeout)


class Deadlines:
    """The running timeouts of one node, in a heap by deadline. It is used on one loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._open: dict[int, asyncio.Task[Any]] = {}  # by number: blocks that have neither ended nor expired
        self._heap: list[tuple[float, int]] = []  # deadline and number
        self._number = 0
        self._timer: asyncio.TimerHandle | None = None
        self._rings_at = inf

    def timeout(self, seconds: float | None) -> AbstractAsyncContextManager[Limit]:
        """Like ``asyncio.timeout``."""
        # A block without a limit, or without time left, needs no timer. An observed function needs a timer of its
        # own, because the replay of a task counts the timers that its function starts.
        if seconds is None or seconds <= 0 or OBSERVER.get() is not None:
            return asyncio.timeout(seconds)
        return _Block(self, self._loop.time() + seconds)

    def add(self, deadline: float, task: asyncio.Task[Any]) -> int:
        """Cancel ``task`` at ``deadline``, unless the returned number is removed before."""
        if len(self._heap) > 2 * len(self._open) + STALE_MIN:
            self._heap = [(due, number) for due, number in self._heap if number in self._open]
            heapify(self._heap)
        self._number += 1
        self._open[self._number] = task
        heappush(self._heap, (deadline, self._number))
        if deadline < self._rings_at:
            self._ring_at(deadline)
        return self._number

    def remove(self, number: int) -> bool:
        """Return whether that block has ended in time."""
        return self._open.pop(number, None) is not None

    def is_open(self, number: int) -> bool:
        return number in self._open

    def close(self) -> None:
        """Leave no timer on the loop, except for a handler that has stopped its own node and still runs."""
        if not self._open:
            self._ring_at(inf)

    def _ring_at(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._rings_at = deadline
        # An empty context, or the timer would keep the message of the current handler alive.
        self._timer = self._loop.call_at(deadline, self._ring, context=Context()) if deadline < inf else None

    def _ring(self) -> None:
        now = max(self._loop.time(), self._rings_at)  # loops round, and may fire a little early
        while self._heap:
            deadline, number = self._heap[0]
            if number in self._open:
                if deadline > now:
                    self._ring_at(deadline)
                    return
                self._open.pop(number).cancel()
            heappop(self._heap)
        self._ring_at(inf)


class _Block:
    __slots__ = ("_cancelling", "_deadline", "_deadlines", "_number", "_task")

    def __init__(self, deadlines: Deadlines, deadline: float) -> None:
        self._deadlines = deadlines
        self._deadline = deadline

    async def __aenter__(self) -> Limit:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("a timeout can only be used inside a task")
        self._task = task
        self._cancelling = task.cancelling()
        self._number = self._deadlines.add(self._deadline, task)
        return self

    def expired(self) -> bool:
        return not self._deadlines.is_open(self._number)

    def reschedule(self, when: float | None) -> None:
        self._deadlines.remove(self._number)
        self._number = self._deadlines.add(inf if when is None else when, self._task)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        if self._deadlines.remove(self._number):
            return
        # If other code has cancelled the task too, it has to stay cancelled.
        if self._task.uncancel() <= self._cancelling and kind is asyncio.CancelledError:
            raise TimeoutError from error
