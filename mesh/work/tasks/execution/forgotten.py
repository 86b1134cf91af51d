"""Finds the calls of the context that an async function has made without ``await``."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Coroutine
from typing import Any

from mesh.work.tasks.journal.errors import NotAwaited


class ForgottenCalls:
    """A line of code lacks its ``await`` if none of its calls was ever begun or closed. A line of which only some
    were, such as calls behind a semaphore, is in order."""

    def __init__(self) -> None:
        self._unproven: dict[tuple[str, int], list[Coroutine[Any, Any, Any]]] = {}  # by file and line
        self._proven: set[tuple[str, int]] = set()

    def add(self, call: Coroutine[Any, Any, Any]) -> None:
        """The application has just made ``call``."""
        frame = sys._getframe(1)
        while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
            frame = frame.f_back
        line = frame.f_code.co_filename, frame.f_lineno
        if line not in self._proven:
            calls = self._unproven.setdefault(line, [])
            calls.append(call)
            if not _is_untouched(calls[0]):
                self._proven.add(line)
                del self._unproven[line]

    def error(self) -> NotAwaited | None:
        """The function has returned: the error for the first such line."""
        for (file, number), calls in self._unproven.items():
            if all(map(_is_untouched, calls)):
                for each in calls:
                    each.close()
                return NotAwaited(f"the task has called its context at {file}:{number}")
        return None


def _is_untouched(call: Coroutine[Any, Any, Any]) -> bool:
    return inspect.getcoroutinestate(call) == inspect.CORO_CREATED
