"""The simulated ``Directories``. That protocol, in ``transport/directories.py``, documents the methods."""

import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from gossamer.sim.machine.machine import LockState, Process


class SimFileLock:
    def __init__(self, state: LockState, process: Process) -> None:
        self._state = state
        self._process = process
        self._is_held = False

    def try_acquire(self) -> bool:
        if not self._state.is_held:
            self._state.holder = self._process
            self._is_held = True
        return self._is_held

    def read_number(self) -> int:
        return self._state.number

    def write_number(self, number: int) -> None:
        self._state.number = number

    def close(self) -> None:
        if self._is_held and self._state.holder is self._process:
            self._state.holder = None
        self._is_held = False


class SimDirectories:
    """The directories of the machine on which ``process`` runs."""

    are_real = False

    def __init__(self, process: Process) -> None:
        self._process = process.leader

    def create(self, directory: Path) -> None:
        """Do nothing: the simulated disk creates a directory when a node opens it."""

    def open_lock(self, path: Path) -> SimFileLock:
        state = self._process.machine.locks.setdefault(os.path.realpath(path), LockState())
        return SimFileLock(state, self._process)

    def is_locked(self, path: Path) -> bool:
        state = self._process.machine.locks.get(os.path.realpath(path))
        return state is not None and state.is_held

    @contextmanager
    def announcing(self, directory: Path, host: object) -> Iterator[None]:
        key = _host_key(directory)
        self._process.locals[key] = host
        try:
            yield
        finally:
            self._process.locals.pop(key, None)

    async def find_host[T](self, directory: Path, ask_socket: Callable[[Path], Awaitable[T]]) -> T | None:
        key = _host_key(directory)
        hosts = (process.locals[key] for process in self._process.machine.processes if key in process.locals)
        return next(hosts, None)


def _host_key(directory: Path) -> object:
    """Return the key under which the ``locals`` of a process have its announcement."""
    return (SimDirectories, os.path.realpath(directory))
