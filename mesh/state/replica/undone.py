"""Makes ``confirm`` raise when writes of this node were undone because its right has ended."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from mesh.base.errors import MeshError, WritesUndone


class Undone:
    """Of one space. Every ``confirm`` that waits at that time raises, or else the next one."""

    __slots__ = ("_is_unseen", "_title", "_waiting")

    def __init__(self, title: str) -> None:
        self._title = title
        self._is_unseen = False
        self._waiting: list[asyncio.Timeout] = []

    def add(self) -> None:
        """Writes were undone."""
        self._is_unseen = True
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            each.reschedule(0)

    def clear(self) -> None:
        """The program knows of them."""
        self._is_unseen = False

    async def guard(self, confirm: Callable[[], Awaitable[None]]) -> None:
        """Wait for ``confirm``. Raises ``WritesUndone`` in the place of its outcome, which is about what is left."""
        if not self._is_unseen:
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
