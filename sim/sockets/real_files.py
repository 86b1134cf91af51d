"""Pipes and inherited files. They stay real, so that C code can use them, and only their waits are simulated."""

import errno
import os
import select
import stat
from collections.abc import Callable
from typing import Any, Final

from gossamer.sim.loop.redirect import copy_of
from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import IN, OUT, DescriptorTable, OpenFile
from gossamer.sim.sockets.kernel import Kernel

ATOMIC_BYTES: Final = getattr(select, "PIPE_BUF", 512)  # a pipe that polls as writable takes this without blocking
REAL_POLL_S: Final = 0.01  # between two polls of a descriptor that C code may change

_read = copy_of(os.read)
_write = copy_of(os.write)
_close = copy_of(os.close)
_dup = copy_of(os.dup)
_fstat = copy_of(os.fstat)
real_poll = copy_of(select.poll) if hasattr(select, "poll") else None


def needs_polling(table: DescriptorTable) -> bool:
    """Whether a wait for a pipe must also notice what C code writes. Polling would make a pool of workers slow."""
    return table.is_alone


def avoid_collision(table: DescriptorTable, real: int) -> int:
    """Move a new real descriptor to another number, if the process has inherited or duplicated a file under its own."""
    taken = []
    while table.find(real) is not None:
        taken.append(real)
        real = _dup(real)
    for number in taken:
        _close(number)
    return real


class RealFile(OpenFile):
    """Owns the real descriptor ``real``, and closes it when no process refers to it any more."""

    def __init__(self, kernel: Kernel, real: int) -> None:
        super().__init__()
        self.real = real
        self.source = real  # the descriptor that it is a duplicate of
        self.is_console = False  # whether it is the test's own standard output or error
        self._kernels = kernel.kernels
        self._status = _fstat(real)
        self.is_pipe = stat.S_ISFIFO(self._status.st_mode)
        self._is_stale = False
        if self.is_pipe:
            self._kernels.pipes.setdefault(self._status.st_ino, {})[self] = None

    @classmethod
    def duplicate(cls, kernel: Kernel, table: DescriptorTable, real: int) -> RealFile:
        """Return a file that outlasts the real descriptor of the process with ``table``."""
        file = cls(kernel, avoid_collision(table, _dup(real)))
        file.source = real
        return file

    def add_under_real_number(self, table: DescriptorTable) -> int:
        self._kernels.numbers.reserved[self.real] = self
        return table.add(self, self.real).number

    @property
    def is_blocking(self) -> bool:
        with self._kernels.network.loop.outside():
            return os.get_blocking(self.real)

    @is_blocking.setter
    def is_blocking(self, is_blocking: bool) -> None:
        with self._kernels.network.loop.outside():
            os.set_blocking(self.real, is_blocking)

    def is_stale(self) -> bool:
        if not self._is_stale:
            try:
                self._is_stale = not os.path.samestat(_fstat(self.real), self._status)
            except OSError:
                self._is_stale = True
        return self._is_stale

    def disown(self) -> None:
        """Leave the real descriptor alone from now on."""
        self._is_stale = True

    def events(self) -> int:
        if not self.is_open:
            return 0
        assert real_poll is not None
        poller = real_poll()
        poller.register(self.real, IN | OUT)
        return sum(events for _, events in poller.poll(0))

    def read(self, size: int) -> bytes:
        if not self.is_pipe:
            return os.read(self.real, size) if self._is_plain() else _read(self.real, size)
        if size > 0 and not self.is_readable() and self.is_blocking:
            _read(self.real, 0)  # raises for the wrong end of the pipe
            self._wait(self.is_readable)
        data: bytes = _read(self.real, size)
        self._notify_ends()
        return data

    def write(self, data: Any) -> int:
        if not self.is_pipe:
            # The host's disk has to learn of this write.
            return os.write(self.real, data) if self._is_plain() else _write(self.real, data)
        view = memoryview(data).cast("B")
        written: int = _write(self.real, b"")  # raises for the wrong end of the pipe
        is_blocking = self.is_blocking
        while written < len(view):
            if is_blocking:
                self._wait(self.is_writable)
            written += _write(self.real, view[written : written + ATOMIC_BYTES] if is_blocking else view)
            self._notify_ends()
            if not is_blocking:
                break
        return written

    def _is_plain(self) -> bool:
        """Whether a call of ``os`` with the real number reaches the real descriptor, and not this object again."""
        return self._kernels.numbers.reserved.get(self.real) is not self

    def _wait(self, is_ready: Callable[[], bool]) -> None:
        while self.is_open and not is_ready():
            seconds = REAL_POLL_S if needs_polling(self._kernels.table()) else None
            self._kernels.wait([self], lambda: not self.is_open or is_ready(), seconds)
        if not self.is_open:
            raise os_error(errno.EBADF)

    def _notify_ends(self) -> None:
        for end in self._kernels.pipes.get(self._status.st_ino, ()):
            end.on_change()

    def release(self) -> None:
        super().release()
        if not self.is_stale():
            _close(self.real)
        if not self._is_plain():
            del self._kernels.numbers.reserved[self.real]
        if self.is_pipe:
            ends = self._kernels.pipes[self._status.st_ino]
            del ends[self]
            self._notify_ends()
            if not ends:
                del self._kernels.pipes[self._status.st_ino]


def open_null(kernel: Kernel, table: DescriptorTable) -> RealFile:
    with kernel.network.loop.outside():
        real = os.open(os.devnull, os.O_RDONLY)
    return RealFile(kernel, avoid_collision(table, real))


def open_file_of(kernel: Kernel, table: DescriptorTable, number: int) -> OpenFile:
    """Return the open file of a descriptor that another process is about to get. Raises ``EBADF``."""
    descriptor = table.lookup(number)
    return RealFile.duplicate(kernel, table, number) if descriptor is None else descriptor.file
