"""Tracks the functions of one agent that accept no new work after a ``RetryAfter(shared=True)``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import NamedTuple


class _Pause(NamedTuple):
    until: float  # in the event loop's time
    timer: asyncio.TimerHandle


class RateLimits:
    """The paused functions of one agent on one node. ``on_end`` is called whenever a pause has ended."""

    def __init__(self, on_end: Callable[[], None]) -> None:
        self._on_end = on_end
        self._pauses: dict[str, _Pause] = {}  # by function

    def pause(self, name: str, seconds: float) -> None:
        """Pause the function ``name`` for ``seconds`` from now, unless it is paused for longer."""
        if seconds <= self.left_s(name):
            return
        if name in self._pauses:
            self._pauses[name].timer.cancel()
        loop = asyncio.get_running_loop()
        self._pauses[name] = _Pause(loop.time() + seconds, loop.call_later(seconds, self._end, name))

    def left_s(self, name: str) -> float:
        """Return the rest of the pause, or 0 if the function is not paused."""
        pause = self._pauses.get(name)
        if pause is None:
            return 0.0
        return max(0.0, pause.until - asyncio.get_running_loop().time())

    def close(self) -> None:
        for pause in self._pauses.values():
            pause.timer.cancel()
        self._pauses.clear()

    def _end(self, name: str) -> None:
        del self._pauses[name]
        self._on_end()
