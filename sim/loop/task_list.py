"""Keeps account of the asyncio tasks of a simulated world, of all its programs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from types import CoroutineType
from typing import Any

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
            self._tasks = [each for each in self._tasks if not each.done() or each._log_traceback]
            self._sweep_at = max(SWEEP_MIN, 2 * len(self._tasks))
        self._tasks.append(task)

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

    def close(self) -> None:
        """The world ends: whatever still waits is closed without a word."""
        disabled = logging.root.manager.disable
        logging.disable()  # a program may log the errors that closing it causes
        try:
            self._close_all()
        finally:
            logging.disable(disabled)

    def _close_all(self) -> None:
        for task in self._tasks:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            if task.done():
                if not task.cancelled():
                    task.exception()  # seen: nobody is left to be told
                continue
            coroutine: Any = task.get_coro()
            with suppress(BaseException):  # a dead program's last words: its world is gone
                if _waits_in_generator(coroutine):
                    coroutine.throw(asyncio.CancelledError())
            with suppress(BaseException):
                coroutine.close()
        self._tasks.clear()


def _waits_in_generator(awaitable: object) -> bool:
    """Before Python 3.13, ``close`` stops at an async generator. What that awaits would fail later, in a finalizer."""
    while isinstance(awaitable, CoroutineType):
        awaitable = awaitable.cr_await
    return type(awaitable).__name__.startswith("async_generator")
