"""Follows the journal of one task from any node, and keeps its status."""

import asyncio
from typing import Protocol

from gossamer.mesh.extensions.tasks.journal.entries import Command, Ended, JournalEntry
from gossamer.mesh.extensions.tasks.journal.interface import Source
from gossamer.mesh.extensions.tasks.journal.reducer import apply_entry
from gossamer.mesh.extensions.tasks.journal.status import Status


class Journals(Protocol):
    """The part of ``TaskStore`` that is needed to read journals and to write commands."""

    async def find(self, id: str) -> Source: ...
    async def command(self, source: Source, status: Status, command: Command, what: str) -> None: ...


class History:
    """Reads the journal of one task into ``status``.

    An end is shown only when a majority holds it, or when a minority has stopped waiting for the others. With
    ``is_firm``, it is shown only in the first case.

    ``status`` has the entries that ``source`` has passed. If it collects events, their numbers start again from 1
    after entries were replaced.

    The methods may run concurrently, and raise ``UnknownRecord``, ``KeepersUnreachable`` and ``Closed``.
    """

    def __init__(self, store: Journals, id: str, source: Source | None = None, status: Status | None = None) -> None:
        self._store = store
        self.source = source
        self.status = Status(id) if status is None else status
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
        """Read one page of the entries that are known to exist. Return whether more follow."""
        async with self._reading_lock():
            if self.source is None:
                self.source = await self._store.find(self.status.id)
            source = self.source
            if source.is_behind:
                entries = await source.page()
                if entries is None:
                    # Entries were replaced. A status cannot undo them, so it is computed again from the beginning.
                    status = Status(self.status.id, self.status.events)
                    status.question_records.last_read = self.status.question_records.last_read
                    self.status = status
                    self._end = None
                    return True
                self._apply(entries)
            if source.is_behind:
                return True
            if self._end is not None or self.status.is_provisional:
                self._check_end(source)
            self.status.is_restored = source.is_restored() and not self.status.is_over
            return False

    def _reading_lock(self) -> asyncio.Lock:
        """Return the lock that makes concurrent callers apply each page once, and in order."""
        loop = asyncio.get_running_loop()
        if self._loop is not None and self._loop is not loop:
            # After a fork, the old lock may be held by a reader that no longer runs.
            self._reading = asyncio.Lock()
        self._loop = loop
        return self._reading

    def _apply(self, entries: list[JournalEntry | None]) -> None:
        for entry in entries:
            # Only the last entry can be held back, since a retry has no effect before the end that it follows.
            self._show_end()
            if isinstance(entry, Ended):
                # Callers act on a result, and an outcome that no majority has stored may still be replaced.
                self._end = entry
            else:
                apply_entry(self.status, entry)

    def _check_end(self, source: Source) -> None:
        may_show, is_provisional = source.holds_end()
        awaits_majority = is_provisional and self.is_firm
        if may_show and not awaits_majority:
            self._show_end()
        self.status.is_provisional = is_provisional and self.status.is_over

    def _show_end(self) -> None:
        if self._end is not None:
            apply_entry(self.status, self._end)
            self._end = None

    async def wait(self, *, for_end: bool = False) -> None:
        """Return when ``advance`` may find more."""
        assert self.source is not None
        await self.source.wait(for_end=for_end)
