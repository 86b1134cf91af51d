"""Keeps the pages of a large result in a temporary file, so that a loop over a table needs little memory."""

import weakref
from collections.abc import Callable
from functools import partial
from typing import IO


class TemporarySpool:
    """The file has no name, and ends with this object. What it cannot take, as on a full disk, stays in memory."""

    def __init__(self) -> None:
        self._file: IO[bytes] | None = None
        self._size = 0
        self._is_full = False

    def append(self, raw: bytes) -> Callable[[], bytes]:
        try:
            self._is_full = self._is_full or self._opened().write(raw) != len(raw)
        except OSError:
            self._is_full = True
        if self._is_full:
            return lambda: raw
        start = self._size
        self._size += len(raw)
        return partial(self._read, start, self._size)

    def _opened(self) -> IO[bytes]:
        if self._file is None:
            from tempfile import TemporaryFile

            self._file = TemporaryFile(buffering=0, prefix="gossamer-")  # noqa: SIM115 - the finalizer closes it
            weakref.finalize(self, self._file.close)
        return self._file

    def _read(self, start: int, end: int) -> bytes:
        """Unlike a seek, a mapping is safe beside other threads and forked processes."""
        import mmap

        with mmap.mmap(self._opened().fileno(), end, access=mmap.ACCESS_READ) as mapped:
            return mapped[start:end]
