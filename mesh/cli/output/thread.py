"""Writes output on a thread, so that a slow terminal or pipe cannot block a node."""

import io
import os
import queue
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

from gossamer.mesh.base.escaping import escape_lines
from gossamer.transport.system import aside
from gossamer.transport.system.console import write_some

BACKLOG_BYTES_MAX = 1 << 20  # size of lines that wait for a slow reader
FLUSH_S = 1.0  # how long the exit waits for the remaining output
WAIT_S = 0.25  # the longest wait for one line; a guess, above the time for which a busy machine holds up a thread
WAIT_SHARE = 0.05  # fraction of the time, for all such waits together


Lines = tuple[bytes, int]  # the data, and how many lines are lost if it cannot be written


class _Backlog(queue.Queue[Lines]):
    """A queue whose size is the bytes of its lines. It is full at ``BACKLOG_BYTES_MAX``."""

    def _init(self, maxsize: int) -> None:
        self.queue: deque[Lines] = deque()
        self._size = 0

    def _qsize(self) -> int:
        return self._size

    def _put(self, item: Lines) -> None:
        self.queue.append(item)
        self._size += len(item[0]) + 1

    def _get(self) -> Lines:
        item = self.queue.popleft()
        self._size -= len(item[0]) + 1
        return item


class OutputThread:
    """Writes to the open file of ``stream``, in order, on a daemon thread; ``put`` never waits.

    Lines beyond ``BACKLOG_BYTES_MAX`` are dropped, and so are those whose write fails (a full disk, a closed terminal).
    They are replaced by ``note(count)``, a line that reports how many are missing. A forked child has neither
    the thread nor a node, so it writes by itself.
    """

    def __init__(self, stream: TextIO, note: Callable[[int], str]) -> None:
        self._fd = stream.fileno()
        self._encoding = stream.encoding
        self._note = note
        self._waiting = _Backlog(BACKLOG_BYTES_MAX)
        self._missing = 0
        self._is_over = False
        self._is_torn = False  # the last line was written in part: the next begins with a line end
        self._pid = os.getpid()
        self._credit_s = WAIT_S
        self._credited_at = time.monotonic()
        self._is_behind = False  # whether the last wait timed out
        self._wait = aside(self._run)

    def put(self, text: str) -> None:
        """Queue ``text``, which normally consists of whole lines. Characters that the encoding lacks are escaped."""
        if os.getpid() != self._pid:
            self._write(self._encoded(text))
            return
        missing = self._take_missing()
        data = self._encoded(self._note(missing) + text if missing else text)
        try:
            self._waiting.put_nowait((data, missing + 1))
        except queue.Full:
            self._miss(missing + 1)

    def put_and_wait(self, text: str) -> None:
        """Like ``put``, but wait for the write, so that a crash cannot lose it. See ``WAIT_S`` and ``WAIT_SHARE``."""
        is_stalled = self._is_behind and self._waiting.unfinished_tasks > 0
        self.put(text)
        if is_stalled or self._is_over or os.getpid() != self._pid:
            return
        with (written := self._waiting.all_tasks_done):
            began = time.monotonic()
            credit_s = min(WAIT_S, self._credit_s + (began - self._credited_at) * WAIT_SHARE)
            self._is_behind = not written.wait_for(lambda: not self._waiting.unfinished_tasks, credit_s)
            self._credited_at = time.monotonic()
            self._credit_s = credit_s - (self._credited_at - began)

    def close(self, within_s: float = FLUSH_S) -> None:
        """Wait until all is written, but no longer than ``within_s``. The file stays open: it is not ours."""
        self._is_over = True
        with suppress(queue.Full):  # then the thread is busy, and sees the flag by itself
            self._waiting.put_nowait((b"", 0))
        self._wait(within_s)

    def _encoded(self, text: str) -> bytes:
        return text.encode(self._encoding, "backslashreplace")

    def _miss(self, count: int) -> None:
        with self._waiting.mutex:
            self._missing += count

    def _take_missing(self) -> int:
        """Return and reset the number of lost lines that were not reported yet."""
        with self._waiting.mutex:
            count = self._missing
            self._missing = 0
        return count

    def _run(self) -> None:
        while not (self._is_over and self._waiting.empty()):
            data, lines = self._waiting.get()
            if not self._write(data):
                self._miss(lines)
            elif self._waiting.empty() and (count := self._take_missing()) and not self._write_note(count):
                self._miss(count)
            self._waiting.task_done()

    def _write_note(self, count: int) -> bool:
        return self._write(self._encoded(self._note(count)))

    def _write(self, data: bytes) -> bool:
        """Write ``data``, and return whether all of it was written."""
        rest = b"\n" + data if self._is_torn else data
        while rest:
            try:
                taken = write_some(self._fd, rest)
            except OSError:
                return False
            self._is_torn = rest[taken - 1 : taken] != b"\n"
            rest = rest[taken:]
        self._is_torn = False  # a complete write need not end with a newline
        return True


class Errors(io.TextIOBase):
    """Replaces ``sys.stderr`` while a node runs, and sends warnings, logs and tracebacks through an ``OutputThread``.

    They may quote what a peer sent, so terminal control characters are escaped.
    """

    def __init__(self, stream: TextIO, writer: OutputThread) -> None:
        self._stream = stream
        self._writer = writer

    def write(self, text: str) -> int:
        self._writer.put_and_wait(escape_lines(text))
        return len(text)

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self._stream.isatty()

    def fileno(self) -> int:
        return self._stream.fileno()
