"""Files are real. But a process that ends loses its buffers and its locks, and waits for a lock in virtual time."""

from __future__ import annotations

import builtins
import errno
import io
import os
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any
from weakref import WeakKeyDictionary

from sim.machine.machine import Process
from sim.process.scheduler import Scheduler, ThreadEnded
from sim.process.stand_ins import Function, stand_in

LOCK_POLL_S = 0.01
LOCKING_TRIES = 10  # of ``msvcrt.locking``, a second apart
_LOCKS: Any = import_module("fcntl" if find_spec("fcntl") else "msvcrt")


class OpenFiles:
    """The files that one process writes or has locked."""

    def __init__(self, process: Process) -> None:
        self.written: WeakKeyDictionary[Any, None] = WeakKeyDictionary()
        self.locked: dict[int, tuple[os.stat_result, Callable[[], object]]] = {}  # by descriptor, with its release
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
        for descriptor, (status, unlock) in self.locked.items():
            with suppress(OSError):
                if os.path.samestat(os.fstat(descriptor), status):  # else it was closed, and is another file's now
                    unlock()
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


def _note_lock(scheduler: Scheduler, descriptor: int, unlock: Callable[[], object], *, is_held: bool) -> None:
    if (process := _host(scheduler)) is not None and process.alive:
        locked = OpenFiles.of(process).locked
        if is_held:
            locked[descriptor] = os.fstat(descriptor), unlock
        else:
            locked.pop(descriptor, None)


@stand_in(_LOCKS, "flock")
def _lock(scheduler: Scheduler, original: Function, file: Any, operation: int) -> None:
    while True:
        try:
            original(file, operation | _LOCKS.LOCK_NB)
            break
        except BlockingIOError:
            if operation & _LOCKS.LOCK_NB:
                raise
        time.sleep(LOCK_POLL_S)
    descriptor = file if isinstance(file, int) else file.fileno()
    unlock = partial(original, descriptor, _LOCKS.LOCK_UN)
    _note_lock(scheduler, descriptor, unlock, is_held=not operation & _LOCKS.LOCK_UN)


@stand_in(_LOCKS, "locking")
def _lock_bytes(scheduler: Scheduler, original: Function, descriptor: int, mode: int, count: int) -> None:
    start = os.lseek(descriptor, 0, os.SEEK_CUR)

    def unlock() -> None:
        os.lseek(descriptor, start, os.SEEK_SET)
        original(descriptor, _LOCKS.LK_UNLCK, count)

    if mode in (_LOCKS.LK_LOCK, _LOCKS.LK_RLCK):
        for _ in range(LOCKING_TRIES):
            with suppress(OSError):
                original(descriptor, _LOCKS.LK_NBLCK, count)
                break
            time.sleep(1.0)
        else:
            raise OSError(errno.EDEADLK, os.strerror(errno.EDEADLK))
    else:
        original(descriptor, mode, count)
    _note_lock(scheduler, descriptor, unlock, is_held=mode != _LOCKS.LK_UNLCK)
