"""Keeps the event loop and the disk's thread responsive while long work in another thread holds the GIL.

Two things stall them. A thread that asks for the GIL waits for Python's switch interval, so that is shortened. A full
garbage collection visits every object while all threads wait, so those are postponed. Python starts one whenever the
number of objects has grown by a quarter. Loading a large space would start several, and none would find garbage.

Both are settings of the whole process, so a node changes them only with ``NodeConfig.tune_interpreter``.
"""

import gc
import sys
import threading
from collections.abc import Callable

from gossamer.transport.system import at_fork

SWITCH_S = 0.0005  # the default is 5 ms, and a flush waits for the GIL about 15 times: once after each system call
YOUNG_MAX = 1000  # the most collections of generation 1 between two full ones, which is about 7 million new objects


def _young_collections() -> int:
    """Return how often generation 1 was collected since the last full collection."""
    _, _, count = gc.get_count()
    return count


class FullCollections:
    """Temporarily raises the threshold for full collections. A threshold that the program sets meanwhile is kept.

    It is not thread-safe. It has no effect on a Python that collects incrementally.
    """

    def __init__(self) -> None:
        self._usual = -1  # the program's own threshold
        self._ours = -1  # the threshold that this object has last set or adopted
        self._before = 0  # the threshold at ``hold``
        self._begun = 0  # the count of young collections at ``hold``
        self._is_held = False

    def hold(self) -> None:
        """Suspend full collections until ``release``."""
        self._is_held = True
        self._adopt_threshold()
        self._before = self._ours
        self._begun = _young_collections()
        self._set(max(YOUNG_MAX, self._usual))

    def release(self) -> None:
        """Allow full collections again. If the work alone has made one due, postpone that."""
        count = _young_collections()
        had_full_collection = count < self._begun
        self._set(self._usual if had_full_collection else self._before)
        self._is_held = False
        if count - self._begun > self._usual:
            self.postpone()

    def postpone(self) -> None:
        """Restart the count towards the next full collection. This suits long work that runs in many short steps."""
        if not self._is_held:
            self._adopt_threshold()
            self._set(max(self._usual, min(_young_collections() + self._usual, YOUNG_MAX)))
            if self._on_collection not in gc.callbacks:
                gc.callbacks.append(self._on_collection)

    def _adopt_threshold(self) -> None:
        """If the program has changed the threshold, take that as the usual one."""
        _, _, threshold = gc.get_threshold()
        if threshold != self._ours:
            self._usual = threshold
            self._ours = threshold

    def _on_collection(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == 2 and not self._is_held:
            self._set(self._usual)

    def _set(self, threshold: int) -> None:
        young, middle, old = gc.get_threshold()
        if old == self._ours:
            gc.set_threshold(young, middle, threshold)
            self._ours = threshold


class _InterpreterTuning:
    """Shortens the switch interval and postpones full garbage collections while long work runs.

    An interval that the program sets meanwhile is kept.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._running = 0  # calls of ``run`` in progress, from all nodes of this process
        self._before = 0.0  # the interval to restore
        self._ours = 0.0  # the shortened interval, as Python has rounded it
        self._collections = FullCollections()

    def run[T](self, work: Callable[[], T]) -> T:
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

    def postpone_collection(self) -> None:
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


TUNING = _InterpreterTuning()
at_fork(TUNING.in_child)
