"""Restores ``sys.stdout`` and ``sys.stderr`` when a world ends. The apps of spawned nodes share them."""

from __future__ import annotations

import sys
from contextlib import suppress
from io import TextIOWrapper
from typing import TextIO


class ReplacedStreams:
    """What programs have assigned to ``sys.stdout`` and ``sys.stderr``. Celery's would swallow the test's error."""

    def __init__(self) -> None:
        self._originals: dict[str, TextIO] = {}
        self._replacements: dict[str, object] = {}

    def compare(self, **before: TextIO) -> None:
        """Record which streams were replaced while time passed."""
        for name, stream in before.items():
            if getattr(sys, name) is not stream:
                self._originals.setdefault(name, stream)
                self._replacements[name] = getattr(sys, name)

    def restore(self) -> None:
        for name, replacement in self._replacements.items():
            original = self._originals[name]
            # A real file may share the original's descriptor, and would close that when it is collected.
            if getattr(sys, name) is replacement and not isinstance(replacement, TextIOWrapper):
                with suppress(ValueError):  # the program has detached the original's buffer
                    if not getattr(original, "closed", False):
                        setattr(sys, name, original)
