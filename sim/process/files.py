"""Simulates opening, writing, syncing and locking files. A process waits for a lock or a slow disk in virtual time.

Each function with ``@file_stand_in`` replaces one of Python's. The I/O itself is real. It goes to the
machine's own folder, and is recorded in its ``PageCache``, so that a power cut can lose what was not synced.
"""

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

from gossamer.sim.machine.file_system import refuse_if_private
from gossamer.sim.machine.folder import status_of
from gossamer.sim.machine.machine import Machine, Process
from gossamer.sim.process.file_calls import Unscheduled, allow_new_constructor, file_stand_in
from gossamer.sim.process.open_files import Descriptor, OpenFiles
from gossamer.sim.process.open_files_of_test import note_opening, refuse_file_of_test
from gossamer.sim.process.paths import (
    Target,
    changing,
    in_real_world,
    locate,
    names_a_folder,
    own_files,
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
_WRITES = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_EXCLUSIVE = os.O_CREAT | os.O_EXCL
_NO_FOLLOW = getattr(os, "O_NOFOLLOW", 0)
_SYNCED = getattr(os, "O_SYNC", 0) | getattr(os, "O_DSYNC", 0)


# -- opening -----------------------------------------------------------------------------------------------------------


@file_stand_in(io, "open")  # which is also the built-in ``open``
def _open(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    opened = original(*args, **options)
    if scheduler.process is not None:
        _track(scheduler.process, opened)
    return opened


def _check_file_of_test(_: object, file: object = None, mode: object = "r", *args: object, **options: object) -> None:
    __tracebackhide__ = True
    refuse_if_private(file, only_reads="r" in str(mode))
    if "r" not in str(mode) or "+" in str(mode):
        note_opening()


def _check_path_of_test(path: object, flags: int, *_: object, dir_fd: int | None = None, **options: object) -> None:
    __tracebackhide__ = True
    if flags & _WRITES:
        note_opening()
    if dir_fd is None:
        refuse_if_private(path, only_reads=not flags & os.O_CREAT)


allow_new_constructor(io.FileIO)


@file_stand_in(io.FileIO, "__init__", for_test=_check_file_of_test)  # ``open`` calls it too
def _open_raw(
    scheduler: Scheduler, original: Function, raw: Any, file: Any, mode: str = "r", closefd: bool = True,
    opener: Any = None,
) -> None:  # fmt: skip
    """Go through the replaced ``os.open``."""
    if (process := scheduler.process) is None:
        original(raw, file, mode, closefd, opener)
        return
    original(raw, file, mode, closefd, opener or partial(os.open, mode=0o666))
    if closefd:
        OpenFiles.of(process).bare.discard(raw.fileno())
    _track(process, raw)


def _track(process: Process, file: Any) -> None:
    """Track a file object, so that a crash can drop its buffer. A spawned node leaves shared files open."""
    files = OpenFiles.of(process)
    entry = files.descriptors.get(file.fileno())
    is_own = entry is not None and entry.is_own
    if is_own or (process.is_hosted and (file.writable() or entry is not None)):
        files.objects[file] = None


@file_stand_in(os, "open", for_test=_check_path_of_test)
def _open_descriptor(
    scheduler: Scheduler, original: Function, path: Any, flags: int, mode: int = 0o777, *, dir_fd: int | None = None
) -> int:
    if (process := scheduler.process) is None:
        descriptor: int = original(path, flags, mode, dir_fd=dir_fd)
        return descriptor
    is_exclusive = flags & _EXCLUSIVE == _EXCLUSIVE
    follow = not (flags & _NO_FOLLOW or is_exclusive) or names_a_folder(path)
    target = locate(scheduler, path, dir_fd, follow=follow, use="write" if flags & _WRITES else "read")
    call = "truncate" if flags & os.O_TRUNC else "open"
    # No fault strikes at a read. Libraries read files once to fill their caches, so the first run would differ.
    with changing(scheduler, call, target) if flags & _WRITES else nullcontext():
        with in_real_world(scheduler, target):
            descriptor, is_changed = _open_target(original, target, flags, mode)
        descriptor = avoid_collision(scheduler.loop.kernels.table(), descriptor)
        for neighbour in {process, *process.machine.processes}:
            OpenFiles.of(neighbour).forget(descriptor)
        with scheduler.loop.outside():
            _add_descriptor(OpenFiles.of(process), descriptor, target, flags)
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
    own = status_of(target.real) if is_own and not flags & _WRITES else None
    placeholder = None if own is None or os.path.samestat(own, status) else own
    if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and target.is_data):
        files.descriptors[descriptor] = Descriptor(target.path, target.name, flags, status, is_own, placeholder)
    if is_own and not files.is_abandoned:
        files.bare.add(descriptor)
    if is_own and flags & os.O_RDWR:
        files.mappable[status.st_ino] = None


@file_stand_in(os, "close")
def _close(scheduler: Scheduler, original: Function, fd: int) -> None:
    files = own_files(scheduler)
    if files is not None and fd in files.bare:
        files.bare.remove(fd)
        if files.is_abandoned:
            return  # it was closed with its process, and the number may belong to another file by now
    original(fd)


@file_stand_in(os, "fstat")
def _status(scheduler: Scheduler, original: Function, fd: int) -> os.stat_result:
    status: os.stat_result = original(fd)
    files = own_files(scheduler)
    entry = None if files is None else files.descriptors.get(fd)
    if entry is None or not entry.is_own or not os.path.samestat(entry.status, status):
        return status
    return without_real_time(status, like=entry.placeholder)


# -- writing -----------------------------------------------------------------------------------------------------------


def _entry(scheduler: Scheduler, file: Any) -> Descriptor | None:
    """What the calling process knows of this descriptor or file object."""
    process = scheduler.process
    return None if process is None else OpenFiles.of(process).find(descriptor_of(file))


def _machine(scheduler: Scheduler) -> Machine:
    assert scheduler.process is not None
    return scheduler.process.machine


@file_stand_in(io.FileIO, "write")
@file_stand_in(os, "write", "pwrite", "writev", "sendfile")
def _write(scheduler: Scheduler, original: Function, file: Any, /, *args: Any, **options: Any) -> Any:
    """Write without ever blocking, because the file's buffer holds a real lock during this call."""
    if (entry := _entry(scheduler, file)) is None:
        refuse_file_of_test(descriptor_of(file))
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
    if count and entry.is_own:
        scheduler.after_call("write", may_pause=False)
    return count


@file_stand_in(io.FileIO, "truncate")
@file_stand_in(os, "ftruncate")
def _truncate(scheduler: Scheduler, original: Function, file: Any, /, *size: int | None) -> Any:
    entry = _entry(scheduler, file)
    if entry is None:
        refuse_file_of_test(descriptor_of(file))
    elif entry.is_own:
        _before_change(scheduler, entry)
    result = original(file, *size)
    if entry is not None:
        length = os.fstat(descriptor_of(file)).st_size
        scheduler.report("file", f"truncate {entry.name} to {length} bytes")
        if entry.is_own:
            _machine(scheduler).files.cache.truncated(entry.status.st_ino, length)
            touch(scheduler, descriptor_of(file))
            scheduler.after_call("truncate", may_pause=False)
    return result


def _before_change(scheduler: Scheduler, entry: Descriptor) -> None:
    with scheduler.loop.outside():
        _machine(scheduler).files.cache.before_change(entry.status.st_ino)


def _raise_injected_fault(scheduler: Scheduler) -> None:
    if (reason := _machine(scheduler).disk.refusal()) is not None:
        raise OSError(errno.ENOSPC, reason)


def wait_for_disk(process: Process) -> None:
    """Take the time that ``slow_disk`` adds."""
    if Unscheduled.active is not None:
        return
    if delay_ns := process.machine.slowness(process.stream("files")):
        time.sleep(delay_ns / 1e9)


# -- syncing -----------------------------------------------------------------------------------------------------------


@file_stand_in(os, "fsync", "fdatasync")
def _sync(scheduler: Scheduler, original: Function, fd: Any) -> None:
    if (process := scheduler.process) is None:
        original(fd)
        return
    entry = _entry(scheduler, fd)
    text = "fsync" if entry is None else f"fsync {entry.name}"
    if entry is not None and not entry.is_own:
        original(fd)
        scheduler.report("file", text)
        return
    scheduler.before_call("fsync")
    # The real call would only take time. A descriptor from ``os.dup`` has no entry, but its inode is known.
    inode = os.fstat(descriptor_of(fd)).st_ino
    _raise_injected_fault(scheduler)
    wait_for_disk(process)
    _store(scheduler, inode)
    scheduler.report("file", text)
    scheduler.after_call("fsync")


def _store(scheduler: Scheduler, inode: int) -> None:
    """Sync a file in the simulated cache. Under the fault ``lying_disk``, the file stays unsynced."""
    machine = _machine(scheduler)
    if machine.disk.lying:
        machine.disk.on_lie()
    else:
        with scheduler.loop.outside():
            machine.files.cache.sync(inode)


@file_stand_in(os, "sync")
def _sync_all(scheduler: Scheduler, original: Function) -> None:
    files = own_files(scheduler)
    if files is None:
        original()
        return
    disk = _machine(scheduler).disk
    if disk.lying:
        disk.on_lie()
        return
    with scheduler.loop.outside():
        files.disk.cache.sync_all()


@file_stand_in(mmap.mmap, "flush")
def _sync_mapping(scheduler: Scheduler, original: Function, *args: Any, **options: Any) -> Any:
    """Sync every file that the process could have mapped, since a mapping does not reveal its file."""
    if (files := own_files(scheduler)) is not None:
        for inode in files.mappable:
            _store(scheduler, inode)
    return original(*args, **options)


# -- locking -----------------------------------------------------------------------------------------------------------


def _note_lock(scheduler: Scheduler, descriptor: int, unlock: Callable[[], object], *, is_held: bool) -> None:
    """Record that a process has taken or released a file lock. ``unlock`` is called if it ends with it."""
    process = scheduler.process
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
