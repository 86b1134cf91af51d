"""What ``open`` returns for a simulated descriptor. ``io.FileIO`` would read, write and close it in C."""

import _pyio  # type: ignore[import-not-found]
import errno
import io
import os
import warnings
from typing import Any

from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import DescriptorTable, OpenFile
from gossamer.sim.sockets.real_files import RealFile


def close_for_finalizer(table: DescriptorTable, number: int) -> None:
    if not table.is_closed and (descriptor := table.find(number)) is not None:
        descriptor.close_for_finalizer()


class RawFile(io.RawIOBase):
    """``io.FileIO`` for a descriptor in ``table``."""

    __class__ = io.FileIO  # type: ignore[assignment]  # for ``isinstance``, by which libraries treat files differently

    def __init__(self, table: DescriptorTable, number: int, mode: str, *, closefd: bool) -> None:
        self._table = table
        self._number = number
        self.name: object = number
        self.mode = mode.replace("t", "").replace("b", "") + "b"
        self.closefd = closefd

    def _file(self) -> OpenFile:
        descriptor = self._table.find(self.fileno())
        if descriptor is None:
            raise os_error(errno.EBADF)
        return descriptor.file

    def fileno(self) -> int:
        if self.closed:
            raise ValueError("I/O operation on closed file")
        return self._number

    def readable(self) -> bool:
        return "r" in self.mode or "+" in self.mode

    def writable(self) -> bool:
        return "r" not in self.mode or "+" in self.mode

    def seekable(self) -> bool:
        file = self._file()
        return isinstance(file, RealFile) and not file.is_pipe and not file.is_console

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        file = self._file()
        if not isinstance(file, RealFile):
            raise os_error(errno.ESPIPE)
        return os.lseek(file.real, offset, whence)

    def readinto(self, buffer: Any) -> int | None:
        view = memoryview(buffer).cast("B")
        try:
            data = self._file().read(len(view))
        except BlockingIOError:
            return None
        view[: len(data)] = data
        return len(data)

    def write(self, data: Any) -> int | None:
        if self._table.is_closed:
            return memoryview(data).nbytes  # the buffer of an ended process is lost
        try:
            return self._file().write(data)
        except BlockingIOError:
            return None

    def close(self) -> None:
        if not self.closed:
            super().close()
            if self.closefd:
                close_for_finalizer(self._table, self._number)


class _BufferedReader(_pyio.BufferedReader):  # type: ignore[misc]
    __class__ = io.BufferedReader  # type: ignore[assignment]

    def peek(self, size: int = 0) -> Any:
        return super().peek(1)  # as in C, it waits only if the buffer is empty; ``pickle`` asks for far more


class _BufferedWriter(_pyio.BufferedWriter):  # type: ignore[misc]
    __class__ = io.BufferedWriter  # type: ignore[assignment]


class _BufferedRandom(_pyio.BufferedRandom):  # type: ignore[misc]
    __class__ = io.BufferedRandom  # type: ignore[assignment]


def open_descriptor(
    table: DescriptorTable,
    file: int,
    mode: str = "r",
    buffering: int = -1,
    encoding: str | None = None,
    errors: str | None = None,
    newline: str | None = None,
    closefd: bool = True,
    opener: object = None,
) -> Any:
    """``open``, for a descriptor in ``table``."""
    is_binary = "b" in mode
    if buffering == 0 and not is_binary:
        raise ValueError("can't have unbuffered text I/O")
    if buffering == 1 and is_binary:
        warnings.warn("line buffering (buffering=1) isn't supported in binary mode", RuntimeWarning, stacklevel=2)
    raw = RawFile(table, file, mode, closefd=closefd)
    if buffering == 0:
        return raw
    # The buffers in C hold a real lock while they wait, on which another thread would block for good.
    if not raw.writable():
        kind: Any = _BufferedReader
    elif raw.readable():
        kind = _BufferedRandom
    else:
        kind = _BufferedWriter
    buffer = kind(raw, buffering if buffering > 1 else io.DEFAULT_BUFFER_SIZE)
    if is_binary:
        return buffer
    text = io.TextIOWrapper(buffer, encoding, errors, newline, line_buffering=buffering == 1)
    text.mode = mode  # type: ignore[misc]
    return text
