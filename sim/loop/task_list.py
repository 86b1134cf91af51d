"""Keeps account of the asyncio tasks of a simulated world, of all its programs."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Sequence
from contextlib import suppress
from types import CoroutineType
from typing import Any

from sim.base.dead_code import keep_forever, may_unwind
from sim.base.occurrence import Owner
from sim.base.task import SimTask
from sim.loop.unhandled import Unhandled, could_be_handled

SWEEP_MIN = 1024  # those that ended are forgotten once there are so many, and twice as many as were left last time


class TaskList:
    """All that have not ended, and those that failed while nobody looked."""

    def __init__(self) -> None:
        self._tasks: list[SimTask[Any]] = []
        self._sweep_at = SWEEP_MIN
        self.unhandled = Unhandled()

    def add(self, task: SimTask[Any]) -> None:
        """One begins."""
        if len(self._tasks) >= self._sweep_at:
            self.sweep()
        self._tasks.append(task)

    def sweep(self) -> None:
        """Forget those that have ended, unless their error was ignored."""
        self._tasks = [task for task in self._tasks if not task.done() or task._log_traceback]
        self._sweep_at = max(SWEEP_MIN, 2 * len(self._tasks))

    def of(self, owner: Owner | None) -> list[SimTask[Any]]:
        """The unfinished tasks of ``owner``, oldest first."""
        return [each for each in self._tasks if each.owner is owner and not each.done()]

    def keep_errors(self, owner: Owner, due: Sequence[object]) -> None:
        """``owner`` ends before the callbacks ``due`` have run. Keep the errors of its tasks that it has ignored."""
        for task in self._tasks:
            if task.owner is owner and task._log_traceback:
                error = task.exception()
                if isinstance(error, Exception) and not could_be_handled(task, error, due, self.of(owner)):
                    self.unhandled.add(owner, f"{task.get_name()} failed, and nobody looked", error)

    def unretrieved(self) -> list[tuple[SimTask[Any], BaseException]]:
        """Tasks that failed and whose failure nobody looked at."""
        found = []
        for task in self._tasks:
            if task.done() and task._log_traceback and (task.owner is None or task.owner.alive):
                wrong = task.exception()
                assert wrong is not None
                found.append((task, wrong))
        return found

    def waiting_in_apps(self) -> list[SimTask[Any]]:
        """The tasks that are suspended with an app's code among their calls, newest first."""
        unfinished = [task for task in reversed(self._tasks) if not task.done()]
        return [task for task in unfinished if _is_suspended(task.get_coro()) and not _may_close(task.get_coro())]

    def close(self) -> None:
        """The world ends. No task of an app runs again, and those of gossamer are closed without a word."""
        disabled = logging.root.manager.disable
        logging.disable()  # a node may log the errors that closing it causes
        try:
            for task in self._tasks:
                _discard(task)
            self._tasks.clear()
        finally:
            logging.disable(disabled)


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
    """Whether closing it runs no code of an app."""
    if isinstance(awaitable, CoroutineType) and inspect.getcoroutinestate(awaitable) == inspect.CORO_CREATED:
        return True
    while isinstance(awaitable, CoroutineType):
        if awaitable.cr_running or (awaitable.cr_frame is not None and not may_unwind([awaitable.cr_frame])):
            return False
        awaitable = awaitable.cr_await
    return awaitable is None or type(awaitable).__name__ == "FutureIter"
