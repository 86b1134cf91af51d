"""The lock behind the turn of a space, which the clients of a data directory and its node take alike (``turns``)."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from itertools import repeat
from math import inf
from pathlib import Path

from gossamer.mesh.base.pinned_path import PinnedPath
from gossamer.mesh.base.waits import wait_until
from gossamer.mesh.control.caller_thread import current_loop, pause
from gossamer.mesh.control.turns.ticket_lock import TicketLock
from gossamer.transport.base import StorageFault
from gossamer.transport.directories import Directories, FileLock

FOLDER = "turns"
POLL_S = 0.001  # the system has no wait for a file lock with a time limit
QUICK_POLL_S = 0.0002  # the first pauses of the next holder, since the lock is idle from a release until its next try
QUICK_POLLS = 20


class TurnLock:
    """Excludes other processes by a file lock, and queues its own users, so that only one of them polls.

    Without a ``directory``, or after that was removed, there is no other process to exclude.
    """

    def __init__(self, directories: Directories, directory: Callable[[], Path] | None, space: str) -> None:
        self.queue = TicketLock()
        self._directories = directories
        self._directory = directory
        self._space = space

    def open(self, suffix: str) -> FileLock | None:
        """Raises ``StorageFault``."""
        if self._directory is None:
            return None
        try:
            return self._directories.open_lock(_path_of(self._directory(), self._space, suffix))
        except FileNotFoundError:
            return None
        except OSError as refused:
            raise self.fault(refused) from refused

    def fault(self, refused: OSError) -> StorageFault:
        assert self._directory is not None
        return StorageFault(f"the data directory {self._directory()} cannot be used: {refused}")


class TurnClaim:
    """One use of ``lock``. It knows all that it may hold, so ``release`` is enough after an interruption anywhere."""

    def __init__(self, lock: TurnLock) -> None:
        self._lock = lock
        self._ticket = lock.queue.ticket()
        self._gate: FileLock | None = None
        self._file: FileLock | None = None

    @property
    def is_released(self) -> bool:
        return self._ticket.is_released

    async def acquire(self, timeout_s: float | None = None) -> bool:
        """Return False after the timeout, or if it was released meanwhile. Call ``release`` in any case.

        Raises ``StorageFault``.
        """
        deadline = inf if timeout_s is None else current_loop().time() + timeout_s
        if not await self._ticket.acquire(timeout_s):
            return False
        # The next holder waits inside the gate, so a process that takes turns in a loop cannot overtake it.
        gate = self._gate = self._lock.open("next")
        file = self._file = self._lock.open("lock")
        if gate is None or file is None:
            self._close_files()
            return True

        quick_pauses = repeat(QUICK_POLL_S, QUICK_POLLS)

        async def next_check(pauses: Iterator[float]) -> bool:
            await pause(next(pauses, POLL_S))
            return not self.is_released and current_loop().time() < deadline

        for each, pauses in ((gate, iter(())), (file, quick_pauses)):
            if not (self._try(each) or await wait_until(partial(self._try, each), partial(next_check, pauses))):
                return False
        gate.close()
        self._gate = None
        return True

    def _try(self, file: FileLock) -> bool:
        try:
            return file.try_acquire()
        except OSError as refused:
            raise self._lock.fault(refused) from refused

    # The file has twice the number of the latest turn, plus one if that may be continued. The lock must be held.

    def last_number(self) -> int:
        """Return the number of the latest turn, as far as the file has kept it."""
        return 0 if self._file is None else self._file.read_number() // 2

    def next_number(self, above: int) -> int:
        """Return the number for a new turn."""
        number = max(self.last_number(), above) + 1
        if self._file is not None:
            self._file.write_number(2 * number)
        return number

    def continued_number(self) -> int | None:
        """Return the number of the latest turn if it may be continued, and withdraw that permission."""
        if self._file is None:
            return None
        number, may_continue = divmod(self._file.read_number(), 2)
        if not may_continue:
            return None
        self._file.write_number(2 * number)
        return number if self._file.read_number() == 2 * number else None

    def allow_continuing(self, number: int) -> None:
        """Note that no commit of the turn ``number`` is on its way."""
        if (file := self._file) is not None:
            with suppress(ValueError):  # another thread has just released it
                file.write_number(2 * number + 1)

    def release(self) -> None:
        """Any thread may call this, any number of times."""
        try:
            self._close_files()
        finally:
            self._ticket.release()

    def _close_files(self) -> None:
        for file in (self._gate, self._file):
            if file is not None:
                with suppress(ValueError):  # another thread has just closed it
                    file.close()
        self._gate = None
        self._file = None


@lru_cache(maxsize=256)  # building a path takes longer than opening its file
def _path_of(directory: Path, space: str, suffix: str) -> Path:
    # A name may be too long for a file, or differ from another only in case.
    name = hashlib.blake2b(space.encode(errors="surrogatepass"), digest_size=16).hexdigest()
    return directory / FOLDER / f"{name}.{suffix}"


def pinned(directories: Directories, data: Path) -> Callable[[], Path]:
    """Return a function that leads to the directory ``data``, also after the working directory has changed."""
    return PinnedPath(data) if directories.are_real else lambda: data


def busy_error(space: str, timeout_s: float) -> TimeoutError:
    return TimeoutError(
        f"another edit or transaction has kept the space {space!r} for {timeout_s:g} s, so this call did not begin. "
        "Keep such blocks short, use save() for a dialog, and wait for no other thread inside one"
    )
