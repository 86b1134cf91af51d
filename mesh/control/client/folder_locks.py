"""The file locks by which the processes that share a data directory take turns. A lock ends with its process."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path

from gossamer.mesh.control.data_directories import HOST_LOCK, START_LOCK
from gossamer.transport.base import StorageFault
from gossamer.transport.runtime.process_forks import hold
from gossamer.transport.system import files
from gossamer.transport.system.private_files import make_private_folder

EDIT = "edit.lock"
NEXT_EDIT = "next-edit.lock"
PROBE_S = 0.25  # ``data_directories.is_starting`` holds the lock for microseconds, unless its process is preempted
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
            if not is_in_use(directory):
                held.enter_context(_locked(directory / START_LOCK, time.monotonic() + PROBE_S))
        yield


@contextmanager
def hosting(directory: Path) -> Iterator[None]:
    """Raises ``BlockingIOError`` at once if another process is the host, and ``StorageFault``.

    The node has a lock too. But trying this one is cheaper than a start, and never makes a plain ``Node`` fail.
    """
    with _locked(directory / HOST_LOCK, deadline=0.0):
        yield


class EditLock:
    """Lets one thread at a time edit records, among all processes of a directory. Its edits may be nested."""

    def __init__(self) -> None:
        self._threads = threading.RLock()  # unlike a plain lock, it refuses a release by another thread
        self._owner: threading.Thread | None = None  # while an edit is open
        self._wanted_since: float | None = None  # while a simulated process waits for it

    @contextmanager
    def held(self, directory: Path | Callable[[], list[EditLock]], timeout_s: float) -> Iterator[None]:
        """In the simulator, ``directory`` returns the locks of the other processes. Raises ``TimeoutError``."""
        caller = threading.current_thread()
        if self._owner is caller:
            with self._threads:  # it may outlast the outer edit, as in a generator
                yield
            return
        deadline = time.monotonic() + timeout_s
        has_begun = False
        try:
            if not self._threads.acquire(timeout=timeout_s):
                raise BlockingIOError
            with self._among_processes(directory, deadline):
                has_begun = True
                try:
                    self._owner = caller
                    yield
                finally:
                    self._owner = None
        except BlockingIOError:
            if has_begun:
                raise
            raise TimeoutError(
                f"another edit has been open for {timeout_s:g} s, so this one did not begin. "
                "Keep the block of an edit short, and use save() for a dialog"
            ) from None
        finally:
            # Only the lock knows whether Ctrl-C came before or after it was acquired.
            try:
                self._threads.release()
            except RuntimeError:
                if has_begun:  # another thread ends this edit
                    raise

    def _among_processes(
        self, directory: Path | Callable[[], list[EditLock]], deadline: float
    ) -> AbstractContextManager[None]:
        if isinstance(directory, Path):
            # A waiting process holds the gate, so one that edits in a loop cannot overtake it.
            return _locked(directory / EDIT, deadline, gate=directory / NEXT_EDIT)
        self._wait_for(directory, deadline)
        return nullcontext()

    def _wait_for(self, others: Callable[[], list[EditLock]], deadline: float) -> None:
        """Wait until no other lock is open, or has been wanted for longer. Simulated processes run one at a time."""
        if not others():
            return
        since = self._wanted_since = time.monotonic()
        try:
            while any(other._owner or (other._wanted_since or since) < since for other in others()):
                if time.monotonic() >= deadline:
                    raise BlockingIOError
                time.sleep(POLL_S)
        finally:
            self._wanted_since = None


@contextmanager
def _locked(path: Path, deadline: float, gate: Path | None = None) -> Iterator[None]:
    """Hold ``gate`` while waiting for the lock. Raises ``BlockingIOError`` if another holds one until ``deadline``."""
    try:
        make_private_folder(path.parent)
        file = hold(path.open("ab"))
    except OSError as refused:
        raise StorageFault(f"the data directory {path.parent} cannot be used: {refused}") from refused
    with file:
        with nullcontext() if gate is None else _locked(gate, deadline):
            while True:
                try:
                    files.lock(file)
                    break
                except BlockingIOError:
                    if time.monotonic() >= deadline:
                        raise
                time.sleep(POLL_S)
        try:
            yield
        finally:
            files.unlock(file)
