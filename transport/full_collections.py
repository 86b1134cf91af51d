"""Keeps long work from starting full garbage collections.

A full collection looks at every object of the program, and stops all threads meanwhile. Python starts one whenever the
number of objects has grown by a quarter, so loading a large space would start several, and none would find garbage.
Young objects are collected as always.
"""

from __future__ import annotations

import gc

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
