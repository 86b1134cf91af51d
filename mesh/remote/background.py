"""The thread on which a client runs for a program without asyncio."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from mesh.transport.system import LoopThread

T = TypeVar("T")
Work = Callable[[], Coroutine[Any, Any, Any]]

_starting = threading.Lock()


def _forked() -> None:
    global _starting  # another thread may have held it
    _starting = threading.Lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forked)


class Background(LoopThread):
    """A ``LoopThread`` that starts at its first use in each process, so it may be created before a fork.

    ``start`` runs on it before any other work, until that has succeeded. ``stop`` runs when it is closed, and when the
    program ends.
    """

    def __init__(self, start: Work, stop: Work) -> None:
        self._start, self._stop = start, stop
        self._pid, self._is_started, self._is_closed = 0, False, False
        self._loop = None  # type: ignore[assignment]

    @property
    def has_ended(self) -> bool:
        return self._is_closed

    def is_here(self) -> bool:
        return self._pid == os.getpid() and super().is_here()

    def run(self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        with _starting:
            if self._pid != os.getpid():
                super().__init__()
                self._pid, self._is_started, self.farewell = os.getpid(), False, self.close
        if not self._is_started:
            super().run(self._start)
            self._is_started = True
        return super().run(work)

    def close(self) -> None:
        with _starting:
            is_running, self._pid = self._pid == os.getpid() and not self._is_closed, os.getpid()
        if is_running:
            self._is_started = True
            super().run(self._stop)
            super().close()
        self._is_closed = True
