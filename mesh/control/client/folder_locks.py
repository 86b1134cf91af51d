"""The file locks of the process that runs the node of a shared data directory. A lock ends with its process."""

import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from gossamer.mesh.base.simulated_process import own_directories
from gossamer.mesh.control.machine.data_directories import HOST_LOCK, START_LOCK
from gossamer.transport.base import StorageFault

PROBE_S = 0.25  # ``Directories.is_locked`` holds the lock for microseconds, unless its process is preempted
POLL_S = 0.001  # the system has no wait for a file lock with a time limit


@contextmanager
def starting(directory: Path) -> Iterator[None]:
    """Enclose the start of the directory's node, so that its clients wait for it beyond their timeout.

    The lock of the host would not do: a host that is suspended or hangs has that too.
    """
    from gossamer.mesh.core.directory_copy import is_in_use

    with ExitStack() as held:
        with suppress(OSError, StorageFault):  # the start itself reports what is wrong with the directory
            # Starts that are bound to fail must not keep each other's clients waiting.
            if not (own_directories().are_real and is_in_use(directory)):
                held.enter_context(_locked(directory / START_LOCK, PROBE_S))
        yield


@contextmanager
def hosting(directory: Path) -> Iterator[None]:
    """Raises ``BlockingIOError`` at once if another process is the host, and ``StorageFault``.

    The node has a lock too. But trying this one is cheaper than a start, and never makes a plain ``Node`` fail.
    """
    with _locked(directory / HOST_LOCK, timeout_s=0.0):
        yield


@contextmanager
def _locked(path: Path, timeout_s: float) -> Iterator[None]:
    """Raises ``BlockingIOError`` if another process holds the lock for ``timeout_s``."""
    directories = own_directories()
    deadline = time.monotonic() + timeout_s
    try:
        directories.create(path.parent)
        lock = directories.open_lock(path)
    except OSError as refused:
        raise StorageFault(f"the data directory {path.parent} cannot be used: {refused}") from refused
    with closing(lock):
        while not lock.try_acquire():
            if time.monotonic() >= deadline:
                raise BlockingIOError(f"another process holds {path}")
            time.sleep(POLL_S)
        yield
