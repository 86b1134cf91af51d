"""Makes ``space.confirm()`` raise when this node's writes were undone because its write permission was revoked."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from gossamer.mesh.base.errors import MeshError, WritesUndone


class UndoneWrites:
    """Fails every ``confirm`` of one space that waits when writes are undone, or else the next one."""

    __slots__ = ("_is_unseen", "_title", "_waiting")

    def __init__(self, title: str) -> None:
        self._title = title
        self._is_unseen = False  # writes were undone, and the program has not learned of it
        self._waiting: list[asyncio.Timeout] = []  # each interrupts one ``confirm`` when it is set to expire

    def add(self) -> None:
        """Record that writes were undone, and interrupt the waiting calls."""
        self._is_unseen = True
        waiting = self._waiting
        self._waiting = []
        for timeout in waiting:
            timeout.reschedule(0)

    def clear(self) -> None:
        """Record that the program has learned of the undone writes."""
        self._is_unseen = False

    async def guard(self, confirm: Callable[[], Awaitable[None]]) -> None:
        """Await ``confirm``. Raises ``WritesUndone`` if writes are undone meanwhile, or were undone and not reported.

        Otherwise ``confirm`` could succeed for the writes that remain, and the program would take all for confirmed.
        """
        if not self._is_unseen:
            # This timeout has no deadline until ``add`` sets one, so a deadline shows that writes were undone.
            wait = asyncio.timeout(None)
            try:
                async with wait:
                    self._waiting.append(wait)
                    await confirm()
            except (MeshError, TimeoutError):
                if wait.when() is None:
                    raise
            finally:
                if wait in self._waiting:
                    self._waiting.remove(wait)
            if wait.when() is None:
                return
        self.clear()
        raise WritesUndone(self._title)
