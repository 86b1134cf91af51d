"""Follows the journal of one task from any node, and keeps its status."""

from __future__ import annotations

import asyncio
from typing import Protocol

from mesh.work.tasks.journal.entries import Command, Ended
from mesh.work.tasks.journal.interface import Source
from mesh.work.tasks.journal.status import Status, TaskEvent


class Journals(Protocol):
    """See ``TaskStore``."""

    async def find(self, id: str) -> Source: ...
    async def command(self, source: Source, status: Status, command: Command, what: str) -> None: ...


class History:
    """An end is shown only when a majority holds it, or when a minority has stopped waiting for the others. With
    ``is_firm``, only in the first case.

    ``events``: a list that gets the events; they start again from 1 if entries were replaced. Methods raise
    ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``, and may run at the same time.
    """

    def __init__(
        self, store: Journals, id: str, source: Source | None = None, events: list[TaskEvent] | None = None
    ) -> None:
        self._store, self.source = store, source
        self.status = Status(id, events)
        self.is_firm = False
        self._end: Ended | None = None  # the last entry, while it is held back
        self._reading = asyncio.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None

    async def refresh(self) -> Source:
        """Ask the keepers, and read all that they have."""
        if self.source is not None:
            await self.source.poll()
        while await self.advance():
            pass
        assert self.source is not None
        return self.source

    async def follow(self, other: Source) -> None:
        """Read as far as another reader of the same task has seen."""
        if self.source is None:
            self.source = other.again()
        self.source.follow(other)
        while await self.advance():
            pass

    async def advance(self) -> bool:
        """Read one page of what is known to be there; whether more follows."""
        if (loop := asyncio.get_running_loop()) is not self._loop:
            if self._loop is not None:
                self._reading = asyncio.Lock()  # after a fork, a reader that no longer runs may hold it
            self._loop = loop
        async with self._reading:
            if self.source is None:
                self.source = await self._store.find(self.status.id)
            source = self.source
            if source.is_behind:
                entries = await source.page()
                if entries is None:
                    self.status, self._end = Status(self.status.id, self.status.events), None
                    return True
                for entry in entries:
                    self._show_end()
                    if isinstance(entry, Ended):
                        self._end = entry
                    else:
                        self.status.apply(entry)
            if source.is_behind:
                return True
            if self._end is not None or self.status.is_provisional:
                is_shown, is_provisional = source.holds_end()
                if is_shown and not (is_provisional and self.is_firm):
                    self._show_end()
                self.status.is_provisional = is_provisional and self.status.is_over
            return False

    def _show_end(self) -> None:
        if self._end is not None:
            self.status.apply(self._end)
            self._end = None

    async def wait(self, *, for_end: bool = False) -> None:
        """Return when ``advance`` may find more."""
        assert self.source is not None
        await self.source.wait(for_end=for_end)
