"""Simulates the locks of ``lockf`` and ``fcntl(F_SETLK)`` among a host's processes.

The real kernel sees one process, and would grant every lock.
"""

import errno
import math
import os
import struct
import sys
import time
from importlib.util import find_spec
from typing import Any

from gossamer.sim.machine.machine import Process
from gossamer.sim.process.files import LOCK_POLL_S
from gossamer.sim.process.open_files import OpenFiles, RecordLock
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, stand_in
from gossamer.sim.sockets.loop import descriptor_of

# ``struct flock``. macOS and the BSDs have the second form.
_FLOCK, _FIELDS = (
    (struct.Struct("hhqqi"), ("type", "whence", "start", "length", "pid"))
    if sys.platform == "linux"
    else (struct.Struct("qqihh"), ("start", "length", "pid", "type", "whence"))
)


def _overlaps(one: RecordLock, other: RecordLock) -> bool:
    return os.path.samestat(one.status, other.status) and one.start < other.end and other.start < one.end


def _conflicts(one: RecordLock, other: RecordLock) -> bool:
    return _overlaps(one, other) and (one.is_exclusive or other.is_exclusive)


def _without(lock: RecordLock, removed: RecordLock) -> list[RecordLock]:
    if not _overlaps(lock, removed):
        return [lock]
    parts = lock._replace(end=removed.start), lock._replace(start=removed.end)
    return [part for part in parts if part.start < part.end]


def _record(file: Any, length: int, start: int, whence: int, *, is_exclusive: bool) -> RecordLock:
    descriptor = descriptor_of(file)
    status = os.fstat(descriptor)
    if whence != os.SEEK_SET:
        start += status.st_size if whence == os.SEEK_END else os.lseek(descriptor, 0, os.SEEK_CUR)
    first, end = sorted((start, start + (length or math.inf)))
    return RecordLock(descriptor, status, first, end, is_exclusive)


def _obstacle(process: Process, wanted: RecordLock) -> tuple[Process, RecordLock] | None:
    """Return a lock of another process that excludes ``wanted``, with its holder."""
    others = [other for other in process.machine.processes if other is not process]
    held = ((other, lock) for other in others for lock in OpenFiles.of(other).held_records())
    return next(((other, lock) for other, lock in held if _conflicts(wanted, lock)), None)


def _release(process: Process, removed: RecordLock) -> None:
    own = OpenFiles.of(process)
    own.records = [part for lock in own.held_records() for part in _without(lock, removed)]


def _acquire(process: Process, wanted: RecordLock, *, waits: bool) -> None:
    while _obstacle(process, wanted):
        if not waits:
            raise OSError(errno.EAGAIN, os.strerror(errno.EAGAIN))
        time.sleep(LOCK_POLL_S)
    _release(process, wanted)
    OpenFiles.of(process).records.append(wanted)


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
        wanted = _record(file, length, start, whence, is_exclusive=not command & fcntl.LOCK_SH)
        if command == fcntl.LOCK_UN:
            _release(process, wanted)
        else:
            _acquire(process, wanted, waits=not command & fcntl.LOCK_NB)

    @stand_in(fcntl, "fcntl")
    def _control(scheduler: Scheduler, original: Function, file: Any, command: int, argument: Any = 0) -> Any:
        result = original(file, command, argument)  # checks the arguments
        process = scheduler.process
        if process is None or command not in (fcntl.F_GETLK, fcntl.F_SETLK, fcntl.F_SETLKW):
            return result
        given = bytes(argument)
        fields = dict(zip(_FIELDS, _FLOCK.unpack_from(given.ljust(_FLOCK.size, b"\0")), strict=True))
        kind = fields["type"]
        wanted = _record(file, fields["length"], fields["start"], fields["whence"], is_exclusive=kind == fcntl.F_WRLCK)
        if command == fcntl.F_GETLK:
            if obstacle := _obstacle(process, wanted):
                return (_describe(*obstacle) + result[_FLOCK.size :])[: len(given)]
        elif kind == fcntl.F_UNLCK:
            _release(process, wanted)
        else:
            _acquire(process, wanted, waits=command == fcntl.F_SETLKW)
        return result

    def _describe(holder: Process, lock: RecordLock) -> bytes:
        """Return the ``struct flock`` with which ``F_GETLK`` reports a lock."""
        fields = {
            "type": fcntl.F_WRLCK if lock.is_exclusive else fcntl.F_RDLCK,
            "whence": os.SEEK_SET,
            "start": lock.start,
            "length": 0 if lock.end == math.inf else lock.end - lock.start,
            "pid": holder.pid,
        }
        return _FLOCK.pack(*(fields[name] for name in _FIELDS))
