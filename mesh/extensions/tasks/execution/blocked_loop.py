"""Logs which step of a task has blocked the event loop."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator, Iterable
from math import inf
from typing import Any, TypeVar, cast

from gossamer.mesh.base.loggers import escaping_logger

BLOCKED_S = 1.0  # other members take a node for down after about twice this time
STEPS_SHOWN = 5

T = TypeVar("T")

log = escaping_logger("gossamer.tasks")


class Stopwatch:
    """Measures how long the functions of one task run between two waits."""

    def __init__(self, task_id: str, clock: Callable[[], float]) -> None:
        self.clock = clock
        self.task_id = task_id
        self.in_threads: dict[str, None] = {}  # the plain steps that are running
        self._logged_at = -inf

    def timed(self, step: str, work: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        """Return a coroutine that behaves like ``work``, which belongs to ``step``, or with "" to none."""
        return _Timed(self, step, work)

    def stop(self, step: str, began: float) -> None:
        """Note that ``step`` has run from ``began`` until now."""
        now = self.clock()
        # The functions around a step have run for as long, and must not be blamed too.
        seconds = now - max(began, self._logged_at)
        if seconds < BLOCKED_S:
            return
        self._logged_at = now
        log.warning(
            "%s of the task %s blocked the event loop for %.1f s, so other members may consider this node down. Make "
            "blocking calls in a step that is a plain `def`, or use `ctx.options(process=True)`",
            f"the step {step!r:.200}" if step else "code outside of the steps",
            self.task_id,
            seconds,
        )


def log_plain_steps(stopwatches: Iterable[Stopwatch], seconds: float) -> None:
    """Log the synchronous steps that ran while the loop was blocked. Which of them held the GIL is unknown."""
    steps = [f"{step!r:.200} of the task {watch.task_id}" for watch in stopwatches for step in watch.in_threads]
    if steps:
        log.warning(
            "the event loop was blocked for %.1f s while these plain steps ran: %s. If one holds the interpreter lock, "
            "as a long call into C does, run it with `ctx.options(process=True)`",
            seconds,
            ", ".join(steps[-STEPS_SHOWN:]),
        )


class _Timed(Coroutine[Any, Any, Any]):
    __slots__ = ("_step", "_stopwatch", "_work")

    def __init__(self, stopwatch: Stopwatch, step: str, work: Coroutine[Any, Any, Any]) -> None:
        self._stopwatch = stopwatch
        self._step = step
        self._work = work

    def send(self, value: Any = None) -> Any:
        began = self._stopwatch.clock()
        try:
            return self._work.send(value)
        finally:
            self._stopwatch.stop(self._step, began)

    __next__ = send

    def throw(self, *error: Any) -> Any:
        began = self._stopwatch.clock()
        try:
            return self._work.throw(*error)
        finally:
            # The error's traceback has this frame, which would be a reference cycle.
            del error
            self._stopwatch.stop(self._step, began)

    def close(self) -> None:
        self._work.close()

    def __await__(self) -> Generator[Any, None, Any]:
        return cast(Generator[Any, None, Any], self)

    def __getattr__(self, name: str) -> Any:
        """Show the name and the frame of the coroutine, which debuggers and anyio read."""
        return getattr(self._work, name)
