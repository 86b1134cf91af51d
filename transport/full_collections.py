"""Keeps long work from starting full garbage collections.

A full collection looks at every object of the program, and stops all threads meanwhile. Python starts one whenever the
number of objects has grown by a quarter, so loading a large space would start several, and none would find garbage.
Young objects are collected as always.
"""

from __future__ import annotations

import gc

YOUNG_MAX = 1000  # collections of generation 1 between two full ones: 7 million new objects. Beyond it none waits


class FullCollections:
    """Raises the third of ``gc.get_threshold()`` for a while. One that the program sets meanwhile stays.

    For one thread at a time. Where Python collects in increments, this has no effect.
    """

    def __init__(self) -> None:
        self._usual = self._ours = -1  # the program's threshold; the one that was set here last
        self._before = self._begun = 0  # threshold and count when the work began
        self._is_held = False

    def hold(self) -> None:
        """Long work begins."""
        self._is_held = True
        self._look()
        self._before, self._begun = self._ours, gc.get_count()[2]
        self._set(max(YOUNG_MAX, self._usual))

    def release(self) -> None:
        """It has ended. If it made enough objects to start a full collection, they do not count for the next one."""
        count = gc.get_count()[2]
        self._set(self._before if count >= self._begun else self._usual)  # the latter: there was a full one
        self._is_held = False
        if count - self._begun > self._usual:
            self.put_off()

    def put_off(self) -> None:
        """The count for the next one begins now: for large work that is done in many short steps."""
        if not self._is_held:
            self._look()
            self._set(max(self._usual, min(gc.get_count()[2] + self._usual, YOUNG_MAX)))
            if self._on_collection not in gc.callbacks:
                gc.callbacks.append(self._on_collection)

    def _look(self) -> None:
        """Take over from the program, unless the threshold is still the one that was set here."""
        if (threshold := gc.get_threshold()[2]) != self._ours:
            self._usual = self._ours = threshold

    def _on_collection(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == 2 and not self._is_held:
            self._set(self._usual)

    def _set(self, threshold: int) -> None:
        young, middle, old = gc.get_threshold()
        if old == self._ours:
            gc.set_threshold(young, middle, threshold)
            self._ours = threshold
