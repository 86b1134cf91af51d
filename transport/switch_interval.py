"""Lets the event loop and the disk's thread go on while long work in another thread holds the interpreter.

It changes settings of the whole process, so a node uses it only with ``NodeConfig.tune_interpreter``.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from typing import TypeVar

from .full_collections import FullCollections
from .system import at_fork

T = TypeVar("T")

SWITCH_S = 0.0005  # Python's own is 5 ms. A flush waits so long some fifteen times, once after each system call


class _Sharing:
    """Shortens Python's switch interval while long work runs, and lets full garbage collections wait. An interval that
    the program sets meanwhile stays."""

    def __init__(self) -> None:
        self._lock, self._running = threading.Lock(), 0
        self._before = self._ours = 0.0
        self._collections = FullCollections()

    def run(self, work: Callable[[], T]) -> T:
        """Do ``work``, and let other threads have the interpreter soon when they want it."""
        with self._lock:
            if not self._running:
                self._before = sys.getswitchinterval()
                _switch_every(min(SWITCH_S, self._before))
                self._ours = sys.getswitchinterval()
                self._collections.hold()
            self._running += 1
        try:
            return work()
        finally:
            with self._lock:
                self._running -= 1
                if not self._running:
                    self._restore()

    def go_on(self) -> None:
        """Long work is being done on the loop, in short steps."""
        with self._lock:
            self._collections.put_off()

    def _restore(self) -> None:
        self._collections.release()
        if sys.getswitchinterval() == self._ours:
            _switch_every(self._before)

    def in_child(self) -> None:
        """No thread came along with ``fork()``."""
        if self._running:
            self._restore()
        self._lock, self._running = threading.Lock(), 0


def _switch_every(seconds: float) -> None:
    sys.setswitchinterval(seconds + 1e-7)  # it is cut to whole microseconds


SHARING = _Sharing()
at_fork(SHARING.in_child)
