"""Tracks the working directory, descriptors, buffers and file locks of a process, so that it loses them at its end."""

import os
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, ref

from gossamer.sim.machine.machine import Process

LEFT_OPEN_MAX = 100  # real files of ended processes; older ones are closed

_left_open: deque[Callable[[], Any]] = deque()  # weak references to them, oldest first


class Descriptor(NamedTuple):
    """A file that a process has opened by its name."""

    path: str  # absolute, as the process knows it
    name: str  # for the report
    flags: int
    status: os.stat_result
    is_own: bool  # it is on the machine's disk
    placeholder: os.stat_result | None = None  # what stands for it there, if a real file is read in place


class RecordLock(NamedTuple):
    """A range of bytes that ``lockf`` or ``fcntl`` has locked."""

    descriptor: int
    status: os.stat_result
    start: float
    end: float
    is_exclusive: bool


class OpenFiles:
    def __init__(self, process: Process) -> None:
        self.disk = process.machine.files
        self.directory = self.disk.folder.project
        self.objects: WeakKeyDictionary[Any, None] = WeakKeyDictionary()  # results of ``open``
        self.streams: WeakKeyDictionary[Any, None] = WeakKeyDictionary()  # those that write to a simulated descriptor
        self.descriptors: dict[int, Descriptor] = {}
        self.bare: set[int] = set()  # descriptors on the machine's disk from ``os.open``, which no file object closes
        self.mappable: dict[int, None] = {}  # inode numbers of the files that it has opened to read and write
        self.locked: dict[int, tuple[os.stat_result, Callable[[], object]]] = {}  # by descriptor, with its release
        self.records: list[RecordLock] = []
        self.is_flushed = False  # whether the process exits in order, and so closes its files itself
        self.is_abandoned = False  # whether the process has ended
        process.on_end[self._abandon] = None

    @staticmethod
    def of(process: Process) -> OpenFiles:
        if OpenFiles not in process.locals:
            process.locals[OpenFiles] = OpenFiles(process)
        files: OpenFiles = process.locals[OpenFiles]
        return files

    def find(self, descriptor: int) -> Descriptor | None:
        """Return the entry of an open descriptor, if it has one."""
        entry = self.descriptors.get(descriptor)
        # Python closes descriptors in C, so the entry may belong to an earlier file with the same number.
        return entry if entry is not None and _is_open(descriptor, entry.status) else None

    def held_records(self) -> list[RecordLock]:
        return [lock for lock in self.records if _is_open(lock.descriptor, lock.status)]

    def forget(self, descriptor: int) -> None:
        """Drop what is known of a closed descriptor, whose number now belongs to another opening of a file."""
        self.descriptors.pop(descriptor, None)
        self.bare.discard(descriptor)
        self.locked.pop(descriptor, None)
        self.records = [lock for lock in self.records if lock.descriptor != descriptor]

    def flush(self) -> None:
        """Flush all open files, as Python does when a program exits."""
        self.is_flushed = True
        for file in [*self.objects, *self.streams]:
            with suppress(OSError, ValueError):
                file.flush()

    def _abandon(self, process: Process) -> None:
        """Do what the kernel does when a process ends: release its locks, and close its files without a flush."""
        self.is_abandoned = True
        with process.loop.outside():
            for descriptor, (status, unlock) in self.locked.items():
                if _is_open(descriptor, status):
                    unlock()
            for file in [*self.objects]:
                with suppress(OSError, ValueError):
                    self._close(file)
            for descriptor in self.bare:
                if self.find(descriptor) is not None:
                    os.close(descriptor)

    def _close(self, file: Any) -> None:
        raw = raw_of(file)
        entry = self.find(raw.fileno())
        if raw.writable() or (entry is not None and entry.is_own):
            raw.close()  # discards the buffered data, as a crash does
        else:
            close_later(raw)


def raw_of(file: Any) -> Any:
    """The unbuffered file below a result of ``open``."""
    buffer = getattr(file, "buffer", file)
    return getattr(buffer, "raw", buffer)


def _is_open(descriptor: int, status: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), status)
    except OSError:
        return False


def close_later(file: Any) -> None:
    """Leave a real file or database of an ended process open for now, since the test may use it through a global.

    The code of that process is never freed, so without a limit a long test would run out of descriptors.
    """
    _left_open.append(ref(file))
    if len(_left_open) > LEFT_OPEN_MAX:
        reference = _left_open.popleft()
        oldest = reference()
        if oldest is not None:
            oldest.close()
