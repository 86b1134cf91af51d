"""Tracks the asyncio tasks of all processes in a world.

asyncio reports a task's ignored error only when the task is freed, which may be after the test has passed. This list
finds such errors at the end of a run. A task's ``_log_traceback`` is true while its error has not been retrieved.
"""

import asyncio
import inspect
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from types import CoroutineType
from typing import Any

from gossamer.sim.base.dead_code import keep_forever, may_unwind
from gossamer.sim.base.occurrence import Owner
from gossamer.sim.base.task import SimTask
from gossamer.sim.loop.unhandled import Unhandled, could_be_handled

SWEEP_MIN = 1024  # the list is swept when it has this many tasks, and twice as many as the last sweep left


class TaskList:
    """The unfinished tasks, and the failed ones whose error has not been retrieved."""

    def __init__(self) -> None:
        self._tasks: list[SimTask[Any]] = []
        self._sweep_at = SWEEP_MIN
        self.unhandled = Unhandled()
        # ``World.tolerate`` sets this. It implements ``excuse``.
        self.tolerance: Callable[[Owner | None, str, BaseException, int | None], bool] | None = None

    def add(self, task: SimTask[Any]) -> None:
        if len(self._tasks) >= self._sweep_at:
            self.sweep()
        self._tasks.append(task)

    def sweep(self) -> None:
        """Drop the finished tasks, except those with an ignored error."""
        self._tasks = [task for task in self._tasks if not task.done() or task._log_traceback]
        self._sweep_at = max(SWEEP_MIN, 2 * len(self._tasks))

    def of(self, owner: Owner | None) -> list[SimTask[Any]]:
        """The unfinished tasks of ``owner``, oldest first."""
        return [task for task in self._tasks if task.owner is owner and not task.done()]

    def keep_errors(self, owner: Owner, due: Sequence[object]) -> None:
        """Record the unretrieved errors of the tasks of ``owner``, which ends now, so that they still fail the run.

        ``due`` are the callbacks that were ready but have not run. An error is not recorded if the process might have
        handled it, had it continued.
        """
        for task in self._tasks:
            if task.owner is owner and task._log_traceback:
                error = task.exception()
                if isinstance(error, Exception) and not could_be_handled(task, error, due, self.of(owner)):
                    self._keep(task, error)

    def keep_unretrieved(self) -> None:
        """Record the errors that are still unretrieved when the world ends."""
        for task, error in self.unretrieved():
            task.exception()  # marks it as retrieved, so that it is recorded once
            self._keep(task, error)

    def _keep(self, task: SimTask[Any], error: BaseException) -> None:
        text = never_awaited(task)
        if not self.excuse(task.owner, text, error, task.ended_at):
            self.unhandled.add(task.owner, text, error)

    def excuse(self, owner: Owner | None, text: str, error: BaseException | None, at: int | None = None) -> bool:
        """Log an unhandled error if the test tolerates it, and return whether it does. ``at`` defaults to now."""
        return self.tolerance is not None and error is not None and self.tolerance(owner, text, error, at)

    def note_end(self, handle: Any, now: int) -> None:
        """Record the time if ``handle`` was the last step of a task. A done callback would change the schedule."""
        task = getattr(handle._callback, "__self__", None)
        if isinstance(task, SimTask) and task.done() and task.ended_at is None:
            task.ended_at = now

    def unretrieved(self) -> list[tuple[SimTask[Any], BaseException]]:
        """Return the failed tasks of the test and of live processes whose error has not been retrieved."""
        found = []
        for task in self._tasks:
            if task.done() and task._log_traceback and (task.owner is None or task.owner.alive):
                error = task._exception
                assert error is not None
                found.append((task, error))
        return found

    def waiting_in_apps(self) -> list[SimTask[Any]]:
        """The tasks that are suspended with an app's code among their calls, newest first."""
        unfinished = [task for task in reversed(self._tasks) if not task.done()]
        return [task for task in unfinished if _is_suspended(task.get_coro()) and not _may_close(task.get_coro())]

    def close(self) -> None:
        """Close gossamer's own tasks silently. Those of an app stay suspended (``sim/base/dead_code.py``)."""
        disabled = logging.root.manager.disable
        logging.disable()  # a node may log the errors that closing it causes
        try:
            for task in self._tasks:
                _discard(task)
            self._tasks.clear()
        finally:
            logging.disable(disabled)


def never_awaited(task: SimTask[Any]) -> str:
    return f"{task.get_name()} failed, and was never awaited"


def _discard(task: SimTask[Any]) -> None:
    task._log_destroy_pending = False  # type: ignore[attr-defined]
    coroutine: Any = task.get_coro()
    if task.done():
        if not task.cancelled():
            task.exception()  # so that asyncio does not log it
    elif _may_close(coroutine):
        with suppress(BaseException):
            coroutine.close()
    else:
        keep_forever(task)
        asyncio._unregister_task(task)  # or ``asyncio.all_tasks`` would get slower with each world


def _is_suspended(coroutine: Any) -> bool:
    return isinstance(coroutine, CoroutineType) and inspect.getcoroutinestate(coroutine) == inspect.CORO_SUSPENDED


def _may_close(awaitable: Any) -> bool:
    """Whether closing ``awaitable`` would run no code of an app."""
    if isinstance(awaitable, CoroutineType) and inspect.getcoroutinestate(awaitable) == inspect.CORO_CREATED:
        return True
    while isinstance(awaitable, CoroutineType):
        if awaitable.cr_running or (awaitable.cr_frame is not None and not may_unwind([awaitable.cr_frame])):
            return False
        awaitable = awaitable.cr_await
    # The chain must end in a plain future. Any other awaitable may contain code of an app that cannot be seen here.
    return awaitable is None or type(awaitable).__name__ == "FutureIter"
