"""Makes Python's locks and ``SimpleQueue`` block in virtual time. Events, queues and futures are built on them.

The methods of the built-in types are replaced, so this also holds for locks that are older than the world.
"""

import _multiprocessing  # type: ignore[import-not-found]
import _thread
import queue
import sys
import threading
from collections.abc import Callable
from functools import cache, partial
from typing import Any

from gossamer.sim.base.errors import Deadlock
from gossamer.sim.base.place import is_of_library
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.scheduler import Scheduler, SimThread
from gossamer.sim.process.stand_ins import HOST_STAND_INS, STAND_INS, Function, host_stand_in, stand_in

# In a world without simulated threads, a lock that is taken may be held by a real thread. So the caller first waits for
# this number of real seconds.
OUTSIDE_S = 5.0

_LOCK: Any = _thread.LockType
_RLOCK: Any = type(threading.RLock())
_ACQUIRE = {_LOCK: _LOCK.acquire, _RLOCK: _RLOCK.acquire}
_IS_OWNED = _RLOCK._is_owned
_SEMAPHORE: Any = _multiprocessing.SemLock  # below the locks and events of multiprocessing, which threads also use
_ACQUIRE[_SEMAPHORE] = _SEMAPHORE.acquire

_waiting: dict[object, dict[SimThread, None]] = {}  # by ``_key_of`` a lock or queue
_holders: dict[object, tuple[Process, SimThread | None]] = {}  # by lock: the process and thread that hold it
_wanted: dict[SimThread | None, object] = {}  # what threads wait for without a timeout


def _key_of(resource: Any) -> object:
    """What its waiters are filed under. The copies of a real semaphore are different objects with one handle."""
    return resource.handle if isinstance(resource, _SEMAPHORE) else resource


def _wait(scheduler: Scheduler, resource: object, take: Callable[[], object], seconds: float | None) -> bool:
    """Block the calling thread until ``take()`` succeeds. Returns false after ``seconds``."""
    thread = scheduler.caller()
    key = _key_of(resource)
    waiters = _waiting.setdefault(key, {})
    waiters[thread] = None
    try:
        if seconds is None:
            _wanted[thread] = resource
            _check_for_deadlock(thread)
        return thread.wait(take, seconds)
    finally:
        _wanted.pop(thread, None)
        del waiters[thread]
        if not waiters:
            del _waiting[key]


def _wait_for_lock(scheduler: Scheduler, lock: Any, acquire: Function, seconds: float | None) -> bool:
    def take() -> bool:
        is_taken: bool = acquire(False)
        if is_taken and scheduler.caller().async_error is not None:
            lock.release()  # the wait is about to raise, so the caller will not enter its ``with`` block
        return is_taken

    return _wait(scheduler, lock, take, seconds)


def _check_for_deadlock(first: SimThread) -> None:
    """Fail the run if ``first`` closes a cycle of threads that wait for each other's locks.

    A thread that waits for a lock that it holds is not deadlocked, since another thread may release a plain lock
    to wake it.
    """
    chain: list[SimThread | None] = [first]
    while (awaited := _wanted.get(chain[-1])) in _holders:
        _, holder = _holders[awaited]
        if holder in chain[1:]:
            return  # a cycle that ``first`` is not part of
        if holder is first:
            if len(chain) > 1:
                error = Deadlock(f"{len(chain)} threads wait for each other's locks: take locks in one order")
                first.scheduler.loop.tasks.unhandled.add(first.process, "a thread would hang", error)
                raise error
            return
        chain.append(holder)


def _waking(original: Function) -> Function:
    """Make a method such as ``release`` wake the waiting threads, even if the test calls it while no time passes."""

    def wake(resource: object, /, *args: Any, **options: Any) -> Any:
        result = original(resource, *args, **options)
        if resource in _holders and not (type(resource) is _RLOCK and _IS_OWNED(resource)):
            del _holders[resource]
        if _waiting:
            for thread in [*_waiting.get(_key_of(resource), ())]:
                if thread.scheduler.loop.thread == _thread.get_ident():
                    thread.wake()
        return result

    return wake


STAND_INS += [(kind, name, _waking) for kind in (_LOCK, _RLOCK) for name in ("release", "__exit__")]
STAND_INS += [(queue.SimpleQueue, name, _waking) for name in ("put", "put_nowait")]
STAND_INS.append((_RLOCK, "_release_save", _waking))
HOST_STAND_INS += [(_SEMAPHORE, name, _waking) for name in ("release", "__exit__")]


@cache
def _is_of_app(file: str) -> bool:
    return not is_of_library(file)


def _is_of_tracer(lock: object) -> bool:
    """Whether coverage.py's tracer owns the lock. It takes it from C, so the caller appears to be the app."""
    acquire = getattr(sys.gettrace(), "lock_data", None)
    return getattr(acquire, "__self__", None) is lock


@stand_in(_LOCK, "acquire", "__enter__")
@stand_in(_RLOCK, "acquire", "__enter__")
def _acquire(scheduler: Scheduler, original: Function, lock: Any, blocking: bool = True, timeout: float = -1) -> bool:
    acquire = partial(_ACQUIRE[_LOCK if type(lock) is _LOCK else _RLOCK], lock)
    # Threads may switch before each lock that the app takes, but not before those of libraries. These guard caches,
    # so the first run in a Python process would have more switches than the second.
    is_of_app = _is_of_app(sys._getframe(2).f_code.co_filename) and not _is_of_tracer(lock)
    if is_of_app:
        scheduler.let_others_run()
    is_taken: bool = acquire(False)
    if not is_taken and blocking and timeout:
        if timeout < 0 and not scheduler.threads:
            is_taken = acquire(True, OUTSIDE_S)
        is_taken = is_taken or _wait_for_lock(scheduler, lock, acquire, None if timeout < 0 else timeout)
    # A library's lock has a holder only if it is a mutex. ``Condition`` also uses plain locks to wait for a
    # notification, but never takes those by ``with``.
    is_mutex = scheduler.current is not None and (type(lock) is _RLOCK or original.__name__ == "__enter__")
    if is_taken and (is_of_app or is_mutex):
        process = scheduler.process
        if process is not None and process.alive:
            _holders[lock] = process, scheduler.current
            process.on_end.setdefault(_release_all, None)
    return is_taken


@host_stand_in(_SEMAPHORE, "acquire", "__enter__")
def _acquire_semaphore(
    scheduler: Scheduler, _: Function, semaphore: Any, block: bool = True, timeout: float | None = None
) -> bool:
    acquire = partial(_ACQUIRE[_SEMAPHORE], semaphore)
    return bool(acquire(False) or (block and _wait_for_lock(scheduler, semaphore, acquire, timeout)))


def _release_all(process: Process) -> None:
    """Release the locks of an ended process. One in a shared module would otherwise block the next process."""
    held: list[Any] = [lock for lock, (holder, _) in _holders.items() if holder is process]
    for lock in held:
        del _holders[lock]
        try:
            if type(lock) is _LOCK:
                lock.release()
            else:
                lock._release_save()
        except RuntimeError:  # it was released through a method that is older than the world
            pass


@stand_in(_RLOCK, "_acquire_restore")
def _acquire_restore(_: Scheduler, original: Function, lock: Any, state: object) -> None:
    with lock:  # waits in virtual time; afterwards it is free, and no other thread runs
        pass
    original(lock, state)


@stand_in(threading.Condition, "wait")
def _wait_for_notice(_: Scheduler, original: Function, condition: Any, timeout: float | None = None) -> Any:
    # A condition keeps bound methods of its lock, which are the real ones if it is older than the world.
    for name in vars(condition).keys() & {"acquire", "release", "_release_save", "_acquire_restore"}:
        setattr(condition, name, getattr(condition._lock, name))
    return original(condition, timeout)


def _notifying(original: Function) -> Function:
    def notify(condition: Any, n: int = 1) -> None:
        # A thread of a crashed process would consume the notification, and a live one would keep waiting.
        for waiter in [*condition._waiters]:
            if any(thread.is_dead for thread in _waiting.get(waiter, ())):
                condition._waiters.remove(waiter)
        original(condition, n)

    return notify


STAND_INS.append((threading.Condition, "notify", _notifying))


@stand_in(queue.SimpleQueue, "get")
def _get(scheduler: Scheduler, original: Function, items: Any, block: bool = True, timeout: float | None = None) -> Any:
    if block and items.empty() and (timeout is None or timeout > 0):
        _wait(scheduler, items, items.qsize, timeout)
    return original(items, False)
