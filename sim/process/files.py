"""Simulates opening, writing, syncing and locking files. A process waits for a lock or a slow disk in virtual time.

Each function with ``@stand_in`` replaces one of Python's (``stand_ins.py``). The I/O itself is real. It goes to the
host's own folder, and is recorded in its ``PageCache``, so that a power cut can lose what was not synced.
"""

from __future__ import annotations

import errno
import io
import mmap
import os
import stat
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from gossamer.sim.machine.ambient import REPLACEMENTS
from gossamer.sim.machine.folder import status_of
from gossamer.sim.machine.machine import Machine, Process
from gossamer.sim.machine.unsimulated import FILES
from gossamer.sim.process.open_files import Descriptor, OpenFiles, raw_of
from gossamer.sim.process.paths import (
    Target,
    changing,
    files_with_disk,
    in_real_world,
    locate,
    touch,
    without_real_time,
)
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, stand_in
from gossamer.sim.sockets.loop import descriptor_of
from gossamer.sim.sockets.real_files import avoid_collision

LOCK_POLL_S = 0.01
LOCKING_TRIES = 10  # tries of ``msvcrt.locking``, a second apart
SHOWN_BYTES_MAX = 120  # how much of a write the report shows
_LOCKS: Any = import_module("fcntl" if find_spec("fcntl") else "msvcrt")
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT
_EXCLUSIVE = os.O_CREAT | os.O_EXCL
_NO_FOLLOW = getattr(os, "O_NOFOLLOW", 0)
_SYNCED = getattr(os, "O_SYNC", 0) | getattr(os, "O_DSYNC", 0)


def _host(scheduler: Scheduler) -> Process | None:
    process = scheduler.process
    return process if process is not None and process.is_hosted else None


# -- opening -----------------------------------------------------------------------------------------------------------


@stand_in(io, "open")  # which is also the built-in ``open``
def _open(scheduler: Scheduler, original: Function, file: Any, *args: Any, **options: Any) -> Any:
    """Make ``open`` go through the replaced ``os.open``, and track the file so that a crash can drop its buffer."""
    if (process := scheduler.process) is None:
        return original(file, *args, **options)
    if options.get("opener") is None and len(args) < 7:  # ``opener`` may also be given as the eighth argument
        options["opener"] = partial(os.open, mode=0o666)
    opened = original(file, *args, **options)
    files = OpenFiles.of(process)
    if raw_of(opened).closefd:
        files.bare.discard(opened.fileno())
    if process.is_hosted and (opened.writable() or opened.fileno() in files.descriptors):
        files.objects[opened] = None
    return opened


@stand_in(os, "open")
def _open_descriptor(
    scheduler: Scheduler, original: Function, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None
) -> int:
    if (process := scheduler.process) is None:
        descriptor: int = original(path, flags, mode, dir_fd=dir_fd)
        return descriptor
    is_exclusive = flags & _EXCLUSIVE == _EXCLUSIVE
    target = locate(scheduler, path, dir_fd, follow=not (flags & _NO_FOLLOW or is_exclusive))
    call = "truncate" if flags & os.O_TRUNC else "open"
    # No fault strikes at a read. Libraries read files once to fill their caches, so the first run would differ.
    with changing(scheduler, call, target) if flags & _WRITES else nullcontext():
        with in_real_world(scheduler, target):
            descriptor, is_changed = _open_target(original, target, flags, mode)
        descriptor = avoid_collision(scheduler.loop.kernels.table(), descriptor)
        for neighbour in {process, *process.machine.processes}:
            OpenFiles.of(neighbour).forget(descriptor)
        _add_descriptor(OpenFiles.of(process), descriptor, target, flags)
        if process.machine.files is None and target.is_data and REPLACEMENTS.running is not None:
            REPLACEMENTS.running.on_unsimulated(FILES, target.name)
        if is_changed:
            touch(scheduler, descriptor)
    return descriptor


def _open_target(original: Function, target: Target, flags: int, mode: int) -> tuple[int, bool]:
    """Return the descriptor, and whether this has created or truncated a file on a host's disk."""
    if (disk := target.disk) is None:
        return original(target.real, flags, mode, dir_fd=target.dir_fd), False
    if not flags & _WRITES:
        return original(disk.folder.for_reading(target.real), flags, mode), False
    is_new = status_of(target.real) is None
    disk.folder.fill(target.real)
    disk.cache.before_write(target.real)
    descriptor = original(target.real, flags, mode)
    if is_new:
        disk.cache.created(target.real)
    if flags & os.O_TRUNC:
        disk.cache.truncated(os.fstat(descriptor).st_ino, 0)
    return descriptor, is_new or bool(flags & os.O_TRUNC)


def _add_descriptor(files: OpenFiles, descriptor: int, target: Target, flags: int) -> None:
    status = os.fstat(descriptor)
    is_own = target.disk is not None
    if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and target.is_data):
        files.descriptors[descriptor] = Descriptor(target.path, target.name, flags, status, is_own)
    if is_own and not files.is_abandoned:
        files.bare.add(descriptor)
    if is_own and flags & os.O_RDWR:
        files.mappable[status.st_ino] = None


@stand_in(os, "close")
def _close(scheduler: Scheduler, original: Function, fd: int) -> None:
    files = files_with_disk(scheduler)
    if files is not None and fd in files.bare:
        files.bare.remove(fd)
        if files.is_abandoned:
            return  # it was closed with its process, and the number may belong to another file by now
    original(fd)


@stand_in(os, "fstat")
def _status(scheduler: Scheduler, original: Function, fd: int) -> os.stat_result:
    status: os.stat_result = original(fd)
    files = files_with_disk(scheduler)
    entry = None if files is None else files.descriptors.get(fd)
    is_own = entry is not None and entry.is_own and os.path.samestat(entry.status, status)
    return without_real_time(status) if is_own else status


# -- writing -----------------------------------------------------------------------------------------------------------


def _entry(scheduler: Scheduler, file: Any) -> Descriptor | None:
    """What the calling process knows of this descriptor or file object."""
    process = scheduler.process
    return None if process is None else OpenFiles.of(process).find(descriptor_of(file))


def _machine(scheduler: Scheduler) -> Machine:
    assert scheduler.process is not None
    return scheduler.process.machine


@stand_in(io.FileIO, "write")
@stand_in(os, "write", "pwrite", "writev", "sendfile")
def _write(scheduler: Scheduler, original: Function, file: Any, /, *args: Any, **options: Any) -> Any:
    """Write without ever blocking, because the file's buffer holds a real lock during this call."""
    if (entry := _entry(scheduler, file)) is None:
        return original(file, *args, **options)
    if entry.is_own:
        _raise_injected_fault(scheduler)
        _before_change(scheduler, entry)
    count = original(file, *args, **options)
    if entry.is_own:
        touch(scheduler, descriptor_of(file))
    if entry.is_own and entry.flags & _SYNCED:
        _store(scheduler, entry.status.st_ino)
    if count:
        start = f": {bytes(args[0][:SHOWN_BYTES_MAX])!r}" if isinstance(args[0], bytes | memoryview) else ""
        scheduler.report("file", f"write {count} bytes to {entry.name}{start}")
        scheduler.after_call("write", may_pause=False)
    return count


@stand_in(io.FileIO, "truncate")
@stand_in(os, "ftruncate")
def _truncate(scheduler: Scheduler, original: Function, file: Any, /, *size: int | None) -> Any:
    entry = _entry(scheduler, file)
    if entry is not None and entry.is_own:
        _before_change(scheduler, entry)
    result = original(file, *size)
    if entry is not None:
        length = os.fstat(descriptor_of(file)).st_size
        disk = _machine(scheduler).files
        if entry.is_own and disk is not None:
            disk.cache.truncated(entry.status.st_ino, length)
            touch(scheduler, descriptor_of(file))
        scheduler.report("file", f"truncate {entry.name} to {length} bytes")
        scheduler.after_call("truncate", may_pause=False)
    return result


def _before_change(scheduler: Scheduler, entry: Descriptor) -> None:
    disk = _machine(scheduler).files
    if disk is not None:
        with scheduler.loop.outside():
            disk.cache.before_change(entry.status.st_ino)


def _raise_injected_fault(scheduler: Scheduler) -> None:
    if (reason := _machine(scheduler).disk.refusal()) is not None:
        raise OSError(errno.ENOSPC, reason)


def wait_for_disk(process: Process) -> None:
    """Take the time that ``slow_disk`` adds."""
    if delay_ns := process.machine.slowness(process.stream("files")):
        time.sleep(delay_ns / 1e9)


# -- syncing -----------------------------------------------------------------------------------------------------------


@stand_in(os, "fsync", "fdatasync")
def _sync(scheduler: Scheduler, original: Function, fd: Any) -> None:
    if (process := scheduler.process) is None:
        original(fd)
        return
    entry = _entry(scheduler, fd)
    scheduler.before_call("fsync")
    # The real call would only take time. A descriptor from ``os.dup`` has no entry, but its inode is known.
    if process.machine.files is not None and (entry is None or entry.is_own):
        inode = os.fstat(descriptor_of(fd)).st_ino
        _raise_injected_fault(scheduler)
        wait_for_disk(process)
        _store(scheduler, inode)
    else:
        original(fd)
    scheduler.report("file", "fsync" if entry is None else f"fsync {entry.name}")
    scheduler.after_call("fsync")


def _store(scheduler: Scheduler, inode: int) -> None:
    """Sync a file in the simulated cache. Under the fault ``lying_disk``, the file stays unsynced."""
    machine = _machine(scheduler)
    if machine.disk.lying:
        machine.disk.on_lie()
    elif machine.files is not None:
        with scheduler.loop.outside():
            machine.files.cache.sync(inode)


@stand_in(os, "sync")
def _sync_all(scheduler: Scheduler, original: Function) -> None:
    files = files_with_disk(scheduler)
    if files is None or files.disk is None:
        original()
        return
    disk = _machine(scheduler).disk
    if disk.lying:
        disk.on_lie()
        return
    with scheduler.loop.outside():
        files.disk.cache.sync_all()


@stand_in(mmap.mmap, "flush")
def _sync_mapping(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    """Sync every file that the process could have mapped, since a mapping does not reveal its file."""
    if (files := files_with_disk(scheduler)) is not None:
        for inode in files.mappable:
            _store(scheduler, inode)
    return original(*args, **options)


# -- locking -----------------------------------------------------------------------------------------------------------


def _note_lock(scheduler: Scheduler, descriptor: int, unlock: Callable[[], object], *, is_held: bool) -> None:
    """Record that a host has taken or released a file lock. ``unlock`` is called if its process ends with it."""
    process = _host(scheduler)
    if process is not None and process.alive:
        locked = OpenFiles.of(process).locked
        if is_held:
            locked[descriptor] = os.fstat(descriptor), unlock
        else:
            locked.pop(descriptor, None)


@stand_in(_LOCKS, "flock")
def _lock(scheduler: Scheduler, original: Function, file: Any, operation: int) -> None:
    """Poll for the lock in virtual time. During a real wait, its holder would never get a turn."""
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
