"""The lock behind the turn of a space, which the clients of a data directory and its node take alike (``turns``)."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path

from gossamer.mesh.base.pinned_path import PinnedPath
from gossamer.mesh.base.waits import wait_until
from gossamer.transport.base import StorageFault
from gossamer.transport.directories import Directories, FileLock

FOLDER = "turns"
POLL_S = 0.001  # the system has no wait for a file lock with a time limit


class TurnLock:
    """Excludes other processes by a file lock, and queues the tasks of its event loop, so that only one of them polls.

    Without a ``directory``, or after that was removed, there is no other process to exclude.
    """

    def __init__(self, directories: Directories, directory: Callable[[], Path] | None, space: str) -> None:
        self._directories = directories
        self._directory = directory
        # A name may be too long for a file, or differ from another only in case.
        self._name = hashlib.blake2b(space.encode(errors="surrogatepass"), digest_size=16).hexdigest()
        self._queue = asyncio.Lock()
        self._file: FileLock | None = None  # while it is held

    async def acquire(self) -> None:
        """Wait without a limit. Raises ``StorageFault``."""
        await self._queue.acquire()
        try:
            if self._directory is not None:
                self._file = await self._lock_file(self._directory() / FOLDER)
        except BaseException:
            self._queue.release()
            raise

    async def _lock_file(self, folder: Path) -> FileLock | None:
        try:
            # The next holder waits inside the gate, so a process that takes turns in a loop cannot overtake it.
            with closing(self._directories.open_lock(folder / f"{self._name}.next")) as gate, ExitStack() as failed:
                file = failed.enter_context(closing(self._directories.open_lock(folder / f"{self._name}.lock")))
                await wait_until(gate.try_acquire, POLL_S)
                await wait_until(file.try_acquire, POLL_S)
                failed.pop_all()
                return file
        except FileNotFoundError:
            return None
        except OSError as refused:
            raise StorageFault(f"the data directory {folder.parent} cannot be used: {refused}") from refused

    def last_number(self) -> int:
        """While it is held: return the number of the latest turn, as far as the file has kept it."""
        return 0 if self._file is None else self._file.read_number()

    def next_number(self, above: int) -> int:
        """While it is held: return the number for a new turn."""
        number = max(self.last_number(), above) + 1
        if self._file is not None:
            self._file.write_number(number)
        return number

    def release(self) -> None:
        file = self._file
        self._file = None
        try:
            if file is not None:
                file.close()
        finally:
            self._queue.release()


def pinned(directories: Directories, data: Path) -> Callable[[], Path]:
    """Return a function that leads to the directory ``data``, also after the working directory has changed."""
    return PinnedPath(data) if directories.are_real else lambda: data


def busy_error(space: str, timeout_s: float) -> TimeoutError:
    return TimeoutError(
        f"another edit or transaction has kept the space {space!r} for {timeout_s:g} s, so this call did not begin. "
        "Keep such blocks short, use save() for a dialog, and wait for no other thread inside one"
    )
