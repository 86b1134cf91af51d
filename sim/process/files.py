"""Files are real. But a process that ends loses its buffers and its locks, and waits for a lock in virtual time."""

from __future__ import annotations

import builtins
import fcntl
import io
import os
import time
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary

from sim.machine.machine import Process
from sim.process.scheduler import Scheduler, ThreadEnded
from sim.process.stand_ins import Function, stand_in

LOCK_POLL_S = 0.01


class OpenFiles:
    """The files that one process writes or has locked."""

    def __init__(self, process: Process) -> None:
        self.written: WeakKeyDictionary[Any, None] = WeakKeyDictionary()
        self.locked: dict[int, os.stat_result] = {}  # by descriptor
        process.on_end[self._abandon] = None

    @staticmethod
    def of(process: Process) -> OpenFiles:
        if OpenFiles not in process.locals:
            process.locals[OpenFiles] = OpenFiles(process)
        files: OpenFiles = process.locals[OpenFiles]
        return files

    def flush(self) -> None:
        """As Python does when a program exits."""
        for file in [*self.written]:
            with suppress(OSError, ValueError):
                file.flush()

    def _abandon(self, _: Process) -> None:
        for descriptor, status in self.locked.items():
            with suppress(OSError):
                if os.path.samestat(os.fstat(descriptor), status):  # else it was closed, and is another file's now
                    fcntl.flock(descriptor, fcntl.LOCK_UN)
        for file in [*self.written]:
            with suppress(OSError, ValueError, AttributeError):
                buffer = getattr(file, "buffer", file)
                getattr(buffer, "raw", buffer).close()


def _host(scheduler: Scheduler) -> Process | None:
    process = scheduler.process
    return process if process is not None and process.is_hosted else None


@stand_in(builtins, "open")
@stand_in(io, "open")
def _open(scheduler: Scheduler, original: Function, file: Any, mode: str = "r", *args: Any, **options: Any) -> Any:
    is_written = bool(set(mode) & set("wax+"))
    if is_written and scheduler.is_closed:
        raise ThreadEnded  # a ``finally`` block of a process that has ended
    if is_written:  # reads also fill the caches of libraries, once in a Python process
        scheduler.let_others_run()
    opened = original(file, mode, *args, **options)
    if is_written and (process := _host(scheduler)) is not None:
        OpenFiles.of(process).written[opened] = None
    return opened


@stand_in(fcntl, "flock")
def _lock(scheduler: Scheduler, original: Function, file: Any, operation: int) -> None:
    while True:
        try:
            original(file, operation | fcntl.LOCK_NB)
            break
        except BlockingIOError:
            if operation & fcntl.LOCK_NB:
                raise
        time.sleep(LOCK_POLL_S)
    if (process := _host(scheduler)) is not None and process.alive:
        descriptor = file if isinstance(file, int) else file.fileno()
        locked = OpenFiles.of(process).locked
        if operation & fcntl.LOCK_UN:
            locked.pop(descriptor, None)
        else:
            locked[descriptor] = os.fstat(descriptor)
