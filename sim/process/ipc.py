"""The semaphores, shared memory and connections of ``multiprocessing``.

Real semaphores and shared memory have names in ``/dev/shm``. Those would follow the seed, and outlast a killed process.
"""

import _multiprocessing  # type: ignore[import-not-found]
import _posixshmem  # type: ignore[import-not-found]
import errno
import os
import tempfile
import threading
from contextlib import nullcontext
from functools import partial
from multiprocessing import connection, resource_tracker, synchronize
from typing import Any
from weakref import WeakKeyDictionary

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.process.file_objects import close_for_finalizer
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.shutdown import disarm_at_end
from gossamer.sim.process.stand_ins import (
    HOST_STAND_INS,
    STAND_INS,
    Function,
    host_stand_in,
    is_on_host,
    stand_in,
)
from gossamer.sim.sockets.connection import os_error
from gossamer.sim.sockets.descriptors import Waitable
from gossamer.sim.sockets.kernel import Kernel
from gossamer.sim.sockets.real_files import avoid_collision

RECURSIVE_MUTEX: int = vars(synchronize)["RECURSIVE_MUTEX"]
_REAL_SEMAPHORE: Any = _multiprocessing.SemLock


class _Counter(Waitable):
    """The part of a semaphore that processes share."""

    def __init__(self, value: int) -> None:
        super().__init__()
        self.value = value


class Semaphore:
    """``_multiprocessing.SemLock``. As on Linux, a holder that is killed does not release it."""

    SEM_VALUE_MAX = _REAL_SEMAPHORE.SEM_VALUE_MAX

    def __init__(self, kernel: Kernel, counter: _Counter, kind: int, maxvalue: int, name: str | None = None) -> None:
        self.name = name
        self._kernel = kernel
        self._counter = counter
        self.kind = kind
        self.maxvalue = maxvalue
        self._acquired = 0  # how often this process holds it
        self._thread = 0  # the last one that has acquired it

    @property
    def handle(self) -> int:
        """The number by which a child finds it. It is kept from now on, since the parent may drop it before that."""
        self._kernel.semaphores[id(self._counter)] = self._counter
        return id(self._counter)

    def acquire(self, block: bool = True, timeout: float | None = None, *, blocking: bool = True) -> bool:
        if self.kind != RECURSIVE_MUTEX or not self._is_mine():
            if not self._counter.value and not (block and blocking and self._wait(timeout)):
                return False
            self._counter.value -= 1
        self._acquired += 1
        self._thread = threading.get_ident()
        return True

    def _wait(self, seconds: float | None) -> bool:
        scheduler = Scheduler.here()
        if scheduler is None:
            raise RuntimeError("a simulated lock is released only while time passes: wait with world.run_until(…)")
        return scheduler.loop.kernels.wait([self._counter], lambda: self._counter.value, seconds)

    def release(self) -> None:
        if self.kind == RECURSIVE_MUTEX and not self._is_mine():
            raise AssertionError("attempt to release recursive lock not owned by thread")
        if self.kind != RECURSIVE_MUTEX or self._acquired == 1:
            if self._counter.value >= self.maxvalue:
                raise ValueError("semaphore or lock released too many times")
            self._counter.value += 1
            self._counter.wake_waiting()
        self._acquired -= 1

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def _is_mine(self) -> bool:
        return self._acquired > 0 and self._thread == threading.get_ident()

    def _count(self) -> int:
        return self._acquired

    def _get_value(self) -> int:
        return self._counter.value

    def _is_zero(self) -> bool:
        return not self._counter.value

    def _after_fork(self) -> None:
        self._acquired = 0


def _attach(lock: Any, semaphore: Semaphore) -> None:
    lock._semlock = semaphore
    lock._is_fork_ctx = False
    lock._make_methods()


@stand_in(synchronize.SemLock, "__init__")
def _new_semaphore(
    scheduler: Scheduler, _: Function, lock: Any, kind: int, value: int, maxvalue: int, *, ctx: object
) -> None:
    if value < 0:
        raise os_error(errno.EINVAL)
    _attach(lock, Semaphore(scheduler.loop.kernels.current(), _Counter(value), kind, maxvalue))


@stand_in(synchronize.SemLock, "__setstate__")
def _rebuild_semaphore(scheduler: Scheduler, original: Function, lock: Any, state: tuple[Any, ...]) -> None:
    handle, kind, maxvalue, _ = state
    kernel = scheduler.loop.kernels.current()
    counter = kernel.semaphores.get(handle)
    if not isinstance(counter, _Counter):
        raise NotSimulated("a child cannot get a lock of the test or of another host: create it in the program")
    _attach(lock, Semaphore(kernel, counter, kind, maxvalue))


def _kernel_of_host() -> Kernel | None:
    """Return the kernel of the calling code, if that runs on a host."""
    scheduler = Scheduler.here()
    if scheduler is None or not is_on_host(scheduler):
        return None
    return scheduler.loop.kernels.current()


class _RawSemaphoreType(type):
    def __instancecheck__(cls, value: object) -> bool:
        if cls is _RawSemaphore:
            return isinstance(value, _REAL_SEMAPHORE | Semaphore)
        return super().__instancecheck__(value)


class _RawSemaphore(_REAL_SEMAPHORE, metaclass=_RawSemaphoreType):  # type: ignore[misc]
    """Replaces ``_multiprocessing.SemLock``, on which loky builds its own locks. It is real outside hosts."""

    def __new__(cls, kind: int, value: int, maxvalue: int, name: str, unlink: bool) -> Any:
        if cls is not _RawSemaphore:  # a subclass needs an instance of its own
            return super().__new__(cls, kind, value, maxvalue, name, unlink)
        kernel = _kernel_of_host()
        if kernel is None:
            return _REAL_SEMAPHORE(kind, value, maxvalue, name, unlink)
        if value < 0:
            raise os_error(errno.EINVAL)
        if name in kernel.semaphore_names:
            raise os_error(errno.EEXIST)
        counter = _Counter(value)
        if unlink:
            return Semaphore(kernel, counter, kind, maxvalue)
        kernel.semaphore_names[name] = counter
        return Semaphore(kernel, counter, kind, maxvalue, name)

    @classmethod
    def _rebuild(cls, handle: int, kind: int, maxvalue: int, name: str | None) -> Any:
        kernel = _kernel_of_host()
        if kernel is not None:
            counter = kernel.semaphores.get(handle) if name is None else kernel.semaphore_names.get(name)
            if isinstance(counter, _Counter):
                return Semaphore(kernel, counter, kind, maxvalue, name)
        return _REAL_SEMAPHORE._rebuild(handle, kind, maxvalue, name)  # the test may have made it


HOST_STAND_INS.append((_multiprocessing, "SemLock", lambda _: _RawSemaphore))


@host_stand_in(_multiprocessing, "sem_unlink")
def _remove_semaphore(scheduler: Scheduler, original: Function, name: str) -> None:
    if scheduler.loop.kernels.current().semaphore_names.pop(name, None) is None:
        original(name)


@stand_in(resource_tracker, "ensure_running", "register", "unregister", "getfd")
def _track_nothing(*_: object) -> int:
    """Start no process to clean up, since nothing real is left. A child inherits the result, its standard error."""
    return 2


# -- shared memory -----------------------------------------------------------------------------------------------------


_WITH_MEMORY: WeakKeyDictionary[Kernel, None] = WeakKeyDictionary()  # the test's own lines know of no world
_LEFT_OVER: dict[str, int] = {}  # the memory of the last world that left any, which its test may still read and unlink


def _memory_with(scheduler: Scheduler | None, path: str) -> dict[str, int]:
    """Return the caller's shared memory, or else any with ``path``. A host sees only its own."""
    own = _LEFT_OVER if scheduler is None else scheduler.loop.kernels.current().shared_memory
    others = [] if scheduler is not None and is_on_host(scheduler) else [it.shared_memory for it in _WITH_MEMORY]
    candidates = [*others, own] if scheduler is None else [own, *others]
    return next((memory for memory in candidates if path in memory), own)


def _open_memory(original: Function, path: str, flags: int, mode: int = 0o777) -> int:
    scheduler = Scheduler.here()
    memory = _memory_with(scheduler, path)
    if path in memory and flags & os.O_CREAT and flags & os.O_EXCL:
        raise OSError(errno.EEXIST, os.strerror(errno.EEXIST), path)
    if scheduler is None:
        return os.dup(memory[path]) if path in memory else int(original(path, flags, mode))
    _WITH_MEMORY[scheduler.loop.kernels.current()] = None
    with scheduler.loop.outside():
        if path not in memory and flags & os.O_CREAT:
            with tempfile.TemporaryFile() as file:
                memory[path] = os.dup(file.fileno())
        real = os.dup(memory[path]) if path in memory else original(path, flags, mode)  # the test may have made it
    return avoid_collision(scheduler.loop.kernels.table(), real)


def _remove_memory(original: Function, path: str) -> None:
    scheduler = Scheduler.here()
    memory = _memory_with(scheduler, path)
    with nullcontext() if scheduler is None else scheduler.loop.outside():
        if path not in memory:
            original(path)
            return
        os.close(memory.pop(path))
    resource_tracker.register(path, "shared_memory")  # the caller unregisters it next, and the test's tracker is real


def keep_left_memory(loop: object) -> None:
    """Keep the shared memory of a world that ends, in place of an earlier world's."""
    left = [kernel.shared_memory for kernel in _WITH_MEMORY if kernel.network.loop is loop and kernel.shared_memory]
    if left:
        while _LEFT_OVER:
            os.close(_LEFT_OVER.popitem()[1])
    for memory in left:
        for path in memory.keys() - _LEFT_OVER.keys():
            _LEFT_OVER[path] = memory.pop(path)


# Unlike stand-ins, these outlast the world. They differ from the originals only for memory that a world has created.
_posixshmem.shm_open = partial(_open_memory, _posixshmem.shm_open)
_posixshmem.shm_unlink = partial(_remove_memory, _posixshmem.shm_unlink)


# -- connections -------------------------------------------------------------------------------------------------------

_CONNECTION: Any = vars(connection)["_ConnectionBase"]


@stand_in(_CONNECTION, "__init__")
def _new_connection(scheduler: Scheduler, original: Function, end: Any, /, *args: Any, **options: Any) -> None:
    original(end, *args, **options)
    table = scheduler.loop.kernels.table()
    if table.find(end._handle) is not None:
        end._simulated_table = table
        disarm_at_end(scheduler.process, end, _handle=None)


def _finalizing(original: Function) -> Function:
    def finalize(end: Any) -> None:
        table = vars(end).get("_simulated_table")
        if table is None:
            original(end)
        elif end._handle is not None:
            close_for_finalizer(table, end._handle)

    return finalize


STAND_INS.append((_CONNECTION, "__del__", _finalizing))
