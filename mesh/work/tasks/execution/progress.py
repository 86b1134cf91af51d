"""Collects progress and partial results of a task, so that its journal stays short."""

from __future__ import annotations

import asyncio

from msgspec import Raw

from mesh.work.tasks.journal.entries import INLINE_BYTES_MAX, Progress, encode
from mesh.work.tasks.journal.interface import Journal

JOINED_S = 0.05  # parts of a text that come within this time are one event
PROGRESS_S = 0.1  # progress is written at most this often,
PROGRESS_PART = 0.01  # and at most each hundredth of the time that the task has run: a day has a thousand events
TEXT_CHARS_MAX = INLINE_BYTES_MAX // 4 - 8  # of one event; a character has up to four bytes


class ProgressReports:
    """The reports of one run."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._loop = asyncio.get_running_loop()
        self._began = self._written_at = self._loop.time()
        self._progress: tuple[float, str | None] | None = None
        self._texts: list[str] = []
        self._chars = 0
        self._timer: asyncio.TimerHandle | None = None

    def progress(self, fraction: float, text: str | None) -> None:
        """The last one counts."""
        self._progress, now = (fraction, text), self._loop.time()
        self._flush_at(max(now, self._written_at + max(PROGRESS_S, PROGRESS_PART * (now - self._began))))

    def emit_text(self, text: str) -> None:
        """It is joined with the texts around it, as far as they fit into one event."""
        if self._chars + len(text) > TEXT_CHARS_MAX:
            self.flush()
        self._texts.append(text)
        self._chars += len(text)
        self._flush_at(self._loop.time() + JOINED_S)

    def emit(self, stored: bytes, is_parts: bool) -> None:
        """An event of its own."""
        self.flush()
        self._journal.add(Progress(stored=Raw(stored), is_parts=is_parts))

    def _flush_at(self, when: float) -> None:
        if self._timer is None or when < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(when, self.flush)

    def flush(self) -> None:
        """Add all that waits to the journal: before any other entry."""
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        if self._texts:
            texts, self._texts, self._chars = self._texts, [], 0
            self._journal.add(Progress(stored=Raw(encode("".join(texts)))))
        if self._progress is not None:
            (fraction, text), self._progress = self._progress, None
            self._written_at = self._loop.time()
            self._journal.add(Progress(fraction, text))
