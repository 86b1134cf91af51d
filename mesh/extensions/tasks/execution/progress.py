"""Collects progress and partial results of a task, so that its journal stays short."""

import asyncio

from msgspec import Raw

from gossamer.mesh.extensions.tasks.journal.entries import Progress, StepTry, encode
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.large_values import INLINE_BYTES_MAX

JOINED_S = 0.05  # parts of a text that come within this time are one event
PROGRESS_S = 0.1  # progress is written at most this often,
PROGRESS_PART = 0.01  # and at most each hundredth of the time that the task has run: a day has a thousand events
TEXT_CHARS_MAX = INLINE_BYTES_MAX // 4 - 8  # per event; a character has up to four bytes


class ProgressReports:
    """Buffers the reports of one run. The timer is set whenever the buffer holds any."""

    def __init__(self, journal: TaskJournal) -> None:
        self._journal = journal
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        self._written_at = self._began  # time of the last progress
        self._progress: Progress | None = None
        self._texts: list[str] = []
        self._chars = 0
        self._step_try: StepTry | None = None  # the try that has emitted those texts
        self._timer: asyncio.TimerHandle | None = None

    def progress(self, fraction: float, text: str | None) -> None:
        """Report progress. It replaces an earlier report that is not written yet."""
        self._progress = Progress(fraction, text)
        now = self._loop.time()
        interval_s = max(PROGRESS_S, PROGRESS_PART * (now - self._began))
        self._flush_by(max(now, self._written_at + interval_s))

    def emit_text(self, text: str, step_try: StepTry | None) -> None:
        """Emit a text. It is joined with the texts of the same try around it, as far as they fit into one event."""
        if self._chars + len(text) > TEXT_CHARS_MAX or (self._texts and step_try != self._step_try):
            self.flush()
        self._step_try = step_try
        self._texts.append(text)
        self._chars += len(text)
        self._flush_by(self._loop.time() + JOINED_S)

    def emit(self, stored: bytes, is_parts: bool, step_try: StepTry | None) -> None:
        """Emit an encoded value as an event of its own, after the earlier reports."""
        self.flush()
        self._journal.add(Progress(stored=Raw(stored), is_parts=is_parts, step_try=step_try))

    def _flush_by(self, deadline: float) -> None:
        if self._timer is not None:
            # The timer is never postponed, or a steady stream of reports would not be written.
            if self._timer.when() <= deadline:
                return
            self._timer.cancel()
        self._timer = self._loop.call_at(deadline, self.flush)

    def flush(self) -> None:
        """Add the buffered reports to the journal."""
        if self._timer is None:
            return
        self._timer.cancel()
        self._timer = None
        if self._texts:
            text = "".join(self._texts)
            self._texts = []
            self._chars = 0
            self._journal.add(Progress(stored=Raw(encode(text)), step_try=self._step_try))
        if self._progress is not None:
            progress = self._progress
            self._progress = None
            self._written_at = self._loop.time()
            self._journal.add(progress)
