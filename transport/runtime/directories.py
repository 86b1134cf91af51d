"""The ``Directories`` of a real machine. That protocol documents the methods."""

import os
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from io import FileIO
from pathlib import Path

from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system import files
from gossamer.transport.system.private_files import make_private_folder

NUMBER_BYTES = 7  # any content of a damaged file is then a number that can be raised, and sent


class SystemFileLock:
    def __init__(self, path: Path) -> None:
        self._file = hold(FileIO(path, "r+", opener=_open_or_create))
        self._is_held = False

    def try_acquire(self) -> bool:
        with suppress(BlockingIOError):
            files.lock(self._file)
            self._is_held = True
        return self._is_held

    def read_number(self) -> int:
        self._file.seek(0)
        return int.from_bytes(self._file.read(NUMBER_BYTES))

    def write_number(self, number: int) -> None:
        with suppress(OSError, OverflowError):
            self._file.seek(0)
            self._file.write(number.to_bytes(NUMBER_BYTES))

    def close(self) -> None:
        with self._file:
            if self._is_held:
                self._is_held = False
                files.unlock(self._file)


def _open_or_create(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CREAT, 0o666)


class SystemDirectories:
    are_real = True

    def create(self, directory: Path) -> None:
        make_private_folder(directory)

    def open_lock(self, path: Path) -> SystemFileLock:
        try:
            return SystemFileLock(path)
        except FileNotFoundError:
            path.parent.mkdir(exist_ok=True)
        return SystemFileLock(path)

    def is_locked(self, path: Path) -> bool:
        return files.is_locked(path)

    def announcing(self, directory: Path, host: object) -> AbstractContextManager[None]:
        return nullcontext()  # its control socket does that

    async def find_host[T](self, directory: Path, ask_socket: Callable[[Path], Awaitable[T]]) -> T | None:
        return await ask_socket(directory)
