"""The part of ``Env`` through which the processes of one machine share a data directory."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol


class FileLock(Protocol):
    """An exclusive lock, which ends with its process and which a fork does not inherit.

    Two objects for one path exclude each other, also within a process.
    """

    def try_acquire(self) -> bool:
        """Take the lock, or return False at once if another holds it."""

    def read_number(self) -> int:
        """Return the number that a holder has last written, or 0."""

    def write_number(self, number: int) -> None:
        """Leave a number for the next holder. A full disk or a power cut may lose it."""

    def close(self) -> None:
        """Release the lock if it is held."""


class Directories(Protocol):
    """The locks in a machine's data directories, and the way to their hosts."""

    @property
    def are_real(self) -> bool:
        """Whether a data directory consists of files, which code outside of ``Env`` may open."""

    def create(self, directory: Path) -> None:
        """Create a data directory, unless it exists. Raises ``OSError``."""

    def open_lock(self, path: Path) -> FileLock:
        """Create the lock if necessary, and its folder, but no folder above that. Raises ``OSError``."""

    def is_locked(self, path: Path) -> bool:
        """Whether any process holds the lock."""

    def announcing(self, directory: Path, host: object) -> AbstractContextManager[None]:
        """Return a block during which ``find_host`` finds this process. ``host`` says how to connect to it."""

    async def find_host[T](self, directory: Path, ask_socket: Callable[[Path], Awaitable[T]]) -> T | None:
        """Return how to connect to the directory's host. A real host gives that answer at its control socket."""
