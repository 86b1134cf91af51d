"""Keeps the event loop and the disk's thread responsive while long work in another thread holds the GIL.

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

SWITCH_S = 0.0005  # the default is 5 ms, and a flush waits for the GIL about 15 times: once after each system call


class _Sharing:
    """Shortens the switch interval and postpones full garbage collections while long work runs.

    An interval that the program sets meanwhile is kept.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running = 0  # calls of ``run`` in progress, from all nodes of this process
        self._before = 0.0  # the interval to restore
        self._ours = 0.0  # the shortened interval, as Python has rounded it
        self._collections = FullCollections()

    def run(self, work: Callable[[], T]) -> T:
        """Call ``work`` with these settings."""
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
        """Postpone the next full collection, for long work that runs on the loop in short steps."""
        with self._lock:
            self._collections.postpone()

    def _restore(self) -> None:
        self._collections.release()
        if sys.getswitchinterval() == self._ours:
            _switch_every(self._before)

    def in_child(self) -> None:
        """Reset the state after a fork, since the threads that would restore it do not exist in the child."""
        if self._running:
            self._restore()
        self._lock = threading.Lock()
        self._running = 0


def _switch_every(seconds: float) -> None:
    sys.setswitchinterval(seconds + 1e-7)  # Python truncates it to whole microseconds


SHARING = _Sharing()
at_fork(SHARING.in_child)
