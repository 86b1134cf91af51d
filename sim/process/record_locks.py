"""Simulates ``fcntl.lockf`` among a host's processes. The real kernel sees one process, and would grant every lock."""

from __future__ import annotations

import errno
import math
import os
import time
from importlib.util import find_spec
from typing import Any

from gossamer.sim.process.files import LOCK_POLL_S
from gossamer.sim.process.open_files import OpenFiles, RecordLock
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, stand_in
from gossamer.sim.sockets.loop import descriptor_of


def _overlaps(one: RecordLock, other: RecordLock) -> bool:
    return os.path.samestat(one.status, other.status) and one.start < other.end and other.start < one.end


def _conflicts(one: RecordLock, other: RecordLock) -> bool:
    return _overlaps(one, other) and (one.is_exclusive or other.is_exclusive)


def _without(lock: RecordLock, removed: RecordLock) -> list[RecordLock]:
    if not _overlaps(lock, removed):
        return [lock]
    parts = lock._replace(end=removed.start), lock._replace(start=removed.end)
    return [part for part in parts if part.start < part.end]


if find_spec("fcntl"):
    import fcntl

    @stand_in(fcntl, "lockf")
    def _lock(
        scheduler: Scheduler,
        original: Function,
        file: Any,
        command: int,
        length: int = 0,
        start: int = 0,
        whence: int = os.SEEK_SET,
    ) -> None:
        original(file, command, length, start, whence)  # checks the arguments
        if (process := scheduler.process) is None:
            return
        descriptor = descriptor_of(file)
        status = os.fstat(descriptor)
        if whence != os.SEEK_SET:
            start += status.st_size if whence == os.SEEK_END else os.lseek(descriptor, 0, os.SEEK_CUR)
        first, end = sorted((start, start + (length or math.inf)))
        wanted = RecordLock(descriptor, status, first, end, is_exclusive=not command & fcntl.LOCK_SH)

        def is_taken() -> bool:
            others = [OpenFiles.of(other) for other in process.machine.processes if other is not process]
            return any(_conflicts(wanted, lock) for files in others for lock in files.held_records())

        while command != fcntl.LOCK_UN and is_taken():
            if command & fcntl.LOCK_NB:
                raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))
            time.sleep(LOCK_POLL_S)
        own = OpenFiles.of(process)
        own.records = [part for lock in own.held_records() for part in _without(lock, wanted)]
        if command != fcntl.LOCK_UN:
            own.records.append(wanted)
