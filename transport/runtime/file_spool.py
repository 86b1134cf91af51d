"""Collects a large value in a temporary file, so that it need not fit into memory.

The file is mapped to be read: the system loads the pages in use, and drops them when memory is short. The file has no
name, so a crash leaves nothing behind.
"""

import _thread
import contextlib
import errno
import mmap
import shutil
import tempfile
from collections.abc import Iterable
from typing import IO

from gossamer.transport.spool import Bytes, Spool

MEMORY_BYTES_MAX = 4 << 20  # a smaller value gets no file
SPARE_BYTES = 128 << 20  # stay free on the volume, because the database needs space even to delete


class FileSpool(Spool):
    """A spool in ``directory``. It uses memory if the disk is full or cannot map files, so that a node still starts."""

    def __init__(self, directory: str) -> None:
        super().__init__()
        self._directory = directory
        self._file: IO[bytes] | None = None
        self._size = 0  # total size of all parts
        self._written = 0  # size of the parts that are completely in the file
        self._measured = 0  # the size up to which the volume is known to have space
        self._has_failed = False  # writing has failed, so all further parts stay in memory

    def write(self, parts: Iterable[Bytes]) -> None:
        for part in parts:
            self._parts.append(part)
            self._size += len(part)
            if self._size > MEMORY_BYTES_MAX and not self._has_failed:
                try:
                    self._flush()
                except OSError:
                    self._has_failed = True

    def _flush(self) -> None:
        if self._size > self._measured:
            if shutil.disk_usage(self._directory).free < self._size - self._written + SPARE_BYTES:
                raise OSError(errno.ENOSPC, "the volume is almost full")
            self._measured = self._size + MEMORY_BYTES_MAX
        if self._file is None:
            self._file = tempfile.TemporaryFile(dir=self._directory, buffering=0)  # noqa: SIM115 - see ``finish``
        for part in self._parts:
            rest = memoryview(part)
            while rest:
                rest = rest[self._file.write(rest) :]
        self._parts = []
        self._written = self._size

    def finish(self, parts: Iterable[Bytes] = ()) -> Bytes:
        self.write(parts)
        file = self._file
        self._file = None
        if file is None:
            return super().finish()
        with file:
            if not self._parts:
                with contextlib.suppress(OSError):
                    return memoryview(MappedFile(file.fileno(), self._written, access=mmap.ACCESS_READ))
            file.seek(0)
            self._parts.insert(0, memoryview(file.read())[: self._written])
        return super().finish()

    def __del__(self) -> None:
        if self._file is not None:
            _close_soon(self._file)


class MappedFile(mmap.mmap):
    """A mapping that is closed in the background when its last view is released."""

    def __del__(self) -> None:
        _close_soon(self)


def _close_soon(file: IO[bytes] | mmap.mmap) -> None:
    """Close ``file`` on a new thread, because that is slow for a large one.

    The garbage collector may call this at any point, so it cannot use ``threading``, which takes a lock.
    """

    def close() -> None:
        with contextlib.suppress(BufferError, OSError):  # a view of it is still being collected, and then closes it
            file.close()

    try:
        _thread.start_new_thread(close, ())
    except RuntimeError:  # the interpreter is shutting down
        close()
