"""Implements ``World.tolerate``: errors that a real process survives are logged, and do not fail the run."""

import threading
from collections.abc import Sequence

from gossamer.sim.base.occurrence import Owner
from gossamer.sim.loop.task_list import never_awaited
from gossamer.sim.machine.ambient import LOGGED_MAX, Ambient, Logged, log_entry
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.supervisor import is_verdict


class Tolerance:
    """The tolerated classes of one world. It schedules nothing, so a seed runs as it did up to its first error."""

    def __init__(self, scheduler: Scheduler, ambient: Ambient) -> None:
        self._scheduler = scheduler
        self._loop = scheduler.loop
        self._ambient = ambient
        self._names: set[tuple[str, str]] = set()  # a process has its own copy of each class in a reloaded module

    def add(self, classes: Sequence[type[BaseException]]) -> None:
        for kind in classes:
            if not (isinstance(kind, type) and issubclass(kind, BaseException)):
                raise TypeError(f"tolerate takes exception classes, as in tolerate(OSError, EOFError), got {kind!r}")
        self._names.update(map(_name_of, classes))
        self._loop.tasks.tolerance = self._excuse

    def logged(self) -> list[Logged]:
        """The log, with the tolerated errors of tasks that have not been awaited so far.

        Those are stored only when their process or the world ends, since the app may still await and handle them.
        """
        if not self._names:
            return self._ambient.logged
        entries = [*self._ambient.logged]
        for task, error in self._loop.tasks.unretrieved():
            if len(entries) < LOGGED_MAX and isinstance(task.owner, Process) and self._allows(error):
                at = self._loop.now if task.ended_at is None else task.ended_at
                entries.append(log_entry(at, task.owner.machine.name, never_awaited(task), error))
        return sorted(entries, key=lambda entry: entry.at)

    def close(self) -> None:
        if self._names:
            self._loop.tasks.keep_unretrieved()
            # The hook of a spawned node's app would stay, and the next world would take it for the test's.
            threading.excepthook = self._scheduler.excepthook_of_test

    def _excuse(self, owner: Owner | None, text: str, error: BaseException, at: int | None) -> bool:
        if not isinstance(owner, Process) or not self._allows(error):
            return False
        self._ambient.log_error(owner.machine.name, text, error, at)
        return True

    def _allows(self, error: BaseException) -> bool:
        if is_verdict(error):
            return False
        if isinstance(error, BaseExceptionGroup):
            return all(map(self._allows, error.exceptions))
        return any(_name_of(kind) in self._names for kind in type(error).__mro__)


def _name_of(kind: type) -> tuple[str, str]:
    return kind.__module__, kind.__qualname__
