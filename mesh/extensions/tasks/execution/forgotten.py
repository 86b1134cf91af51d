"""Finds the calls of the context that an async function has made without ``await``."""

import inspect
import sys
from collections.abc import Coroutine, Generator
from typing import Any

from gossamer.mesh.extensions.tasks.journal.errors import NotAwaited


class ForgottenCalls:
    """Finds a line of code of which no call was ever begun or closed.

    It judges lines and not calls, since a correct function may leave some calls unstarted, as behind a semaphore.
    """

    def __init__(self) -> None:
        self._suspects: dict[tuple[str, int], list[Coroutine[Any, Any, Any]]] = {}  # calls, by file and line number
        self._awaited_lines: set[tuple[str, int]] = set()

    def add(self, call: Coroutine[Any, Any, Any]) -> None:
        """Note a call that the application has just made. Its line is the nearest one outside of this package."""
        frame = sys._getframe(1)
        while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
            frame = frame.f_back
        line = (frame.f_code.co_filename, frame.f_lineno)
        if line in self._awaited_lines:
            return
        calls = self._suspects.setdefault(line, [])
        calls.append(call)
        # A line is cleared early, or a long loop would keep all its coroutines in memory.
        if not is_unstarted(calls[0]):
            self._awaited_lines.add(line)
            del self._suspects[line]

    def error(self) -> NotAwaited | None:
        """Return the error for the first line that lacks its ``await``. Call it when the function has returned."""
        for (file, number), calls in self._suspects.items():
            if all(is_unstarted(call) for call in calls):
                # The error replaces Python's warnings that they were never awaited.
                for call in calls:
                    call.close()
                return NotAwaited(f"the task has called its context at {file}:{number}")
        return None


def is_unstarted(call: Coroutine[Any, Any, Any]) -> bool:
    """Return whether ``call`` was neither begun nor closed."""
    return inspect.getcoroutinestate(call) == inspect.CORO_CREATED


class Answer(Coroutine[Any, Any, Any]):
    """The coroutine of a question. A plain coroutine would count as a yes in ``if ctx.ask(…)`` without ``await``."""

    def __init__(self, pending: Coroutine[Any, Any, Any], method: str) -> None:
        self._method = method
        self._pending = pending

    def __bool__(self) -> bool:
        self.close()
        raise NotAwaited(f"`ctx.{self._method}` was called")

    def __await__(self) -> Generator[Any, None, Any]:
        return self._pending.__await__()

    def send(self, value: Any) -> Any:
        return self._pending.send(value)

    def throw(self, *error: Any) -> Any:
        return self._pending.throw(*error)

    def close(self) -> None:
        self._pending.close()
