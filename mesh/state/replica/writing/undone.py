"""Keeps ``space.confirm()`` from succeeding for writes that were rejected, or that have moved to another log."""

import asyncio
from collections.abc import Awaitable, Callable

from gossamer.mesh.base.errors import MeshError, WritesUndone
from gossamer.mesh.state.base import records
from gossamer.mesh.state.disk.journal import Journal, nothing
from gossamer.mesh.state.replica.model.state import SpaceState


class UndoneWrites:
    """Fails every ``confirm`` of one space that waits when writes are undone, or else the next one."""

    __slots__ = ("_is_unseen", "_journal", "_key", "_losses", "_title", "_waiting")

    def __init__(self, state: SpaceState, journal: Journal) -> None:
        self._title = state.title
        self._journal = journal
        self._key = records.unreported_key(state.name)
        # Writes were undone, perhaps in an earlier run, and the program has not learned of it.
        self._is_unseen = state.disk.get(records.HINTS, self._key) is not None
        self._losses = 0  # how often that has happened, for a waiting call that another one has overtaken
        self._waiting: list[asyncio.Timeout] = []  # each interrupts one ``confirm`` when it is set to expire

    def add(self) -> None:
        """Record that writes were undone, and fail the waiting calls."""
        self._is_unseen = True
        self._losses += 1
        self.interrupt()

    def interrupt(self) -> None:
        """Make the waiting calls begin again, unless writes were undone."""
        waiting = self._waiting
        self._waiting = []
        for timeout in waiting:
            timeout.reschedule(0)

    def clear(self) -> None:
        """Record that the program has learned of the undone writes."""
        if self._is_unseen:
            self._is_unseen = False
            self._journal.append([], [(records.HINTS, self._key, self._key + b"\0")], saved=nothing)

    async def guard(self, confirm: Callable[[], Awaitable[None]]) -> None:
        """Await ``confirm``. Raises ``WritesUndone`` if writes are undone meanwhile, or were undone and not reported.

        Otherwise ``confirm`` could succeed for the writes that remain, and the program would take all for confirmed.
        """
        losses = self._losses
        while not self._is_unseen and losses == self._losses:
            # This timeout has no deadline until ``interrupt`` sets one, so a deadline shows an interruption.
            wait = asyncio.timeout(None)
            try:
                async with wait:
                    self._waiting.append(wait)
                    await confirm()
            except MeshError, TimeoutError:
                if wait.when() is None:
                    raise
            finally:
                if wait in self._waiting:
                    self._waiting.remove(wait)
            if wait.when() is None:
                return
        self.clear()
        raise WritesUndone(self._title)
