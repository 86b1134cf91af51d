"""Tracks the functions that accept no new work after a ``RetryAfter(shared=True)``."""

import asyncio
from collections.abc import Callable, Hashable
from typing import NamedTuple


class _Pause(NamedTuple):
    until: float  # in the event loop's time
    timer: asyncio.TimerHandle


class RateLimits:
    """The paused functions of an agent, or message handlers of a node. ``on_end`` is called after each pause."""

    def __init__(self, on_end: Callable[[], None] = lambda: None) -> None:
        self._on_end = on_end
        self._pauses: dict[Hashable, _Pause] = {}

    def pause(self, function: Hashable, seconds: float) -> None:
        """Pause ``function`` for ``seconds`` from now, unless it is paused for longer."""
        if seconds <= self.left_s(function):
            return
        if function in self._pauses:
            self._pauses[function].timer.cancel()
        loop = asyncio.get_running_loop()
        self._pauses[function] = _Pause(loop.time() + seconds, loop.call_later(seconds, self._end, function))

    def left_s(self, function: Hashable) -> float:
        """Return the rest of the pause, or 0 if ``function`` is not paused."""
        pause = self._pauses.get(function)
        if pause is None:
            return 0.0
        return max(0.0, pause.until - asyncio.get_running_loop().time())

    def close(self) -> None:
        for pause in self._pauses.values():
            pause.timer.cancel()
        self._pauses.clear()

    def _end(self, function: Hashable) -> None:
        del self._pauses[function]
        self._on_end()
