"""``threading.Thread``, ``time.sleep`` and thread pools in a simulated process."""

import _thread
import asyncio
import ctypes
import os
import pickle
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, Future, ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from typing import Any
from weakref import WeakSet, ref

from gossamer.mesh.core.executor_jobs import KilledOnCancel
from gossamer.mesh.core.function_threads import _Threads
from gossamer.sim.process.scheduler import MainThread, OsThread, Scheduler
from gossamer.sim.process.stand_ins import STAND_INS, Function, host_stand_in, is_on_host, stand_in
from gossamer.sim.process.unwinding import WorldEnded

POOL_SIZE = 32  # size of a pool without ``max_workers``; Python's default depends on the cores of the real machine


@stand_in(time, "sleep")
def _sleep(scheduler: Scheduler, _: Function, seconds: float) -> None:
    if seconds < 0:
        raise ValueError("sleep length must be non-negative")
    scheduler.caller().wait(lambda: False, seconds)


@stand_in(threading.Thread, "start")
def _start(scheduler: Scheduler, _: Function, thread: threading.Thread) -> None:
    if scheduler.is_closed:
        raise WorldEnded
    if thread.ident is not None:
        raise RuntimeError("threads can only be started once")
    OsThread(scheduler, thread).wake()


@stand_in(_thread, "start_new_thread")
def _start_new(_: Scheduler, __: Function, function: Function, args: Any, kwargs: Any = None) -> int | None:
    thread = threading.Thread(target=function, args=args, kwargs=kwargs, daemon=True)
    thread.start()
    return thread.ident


@stand_in(threading, "_newname")
def _name(scheduler: Scheduler, _: Function, template: str) -> str:
    return template % _count(scheduler, threading.Thread)


def _count(scheduler: Scheduler, what: type) -> int:
    """Return the calling process's next number for ``what``. A global counter would depend on earlier runs."""
    number: int = scheduler.locals.get(what, 0) + 1
    scheduler.locals[what] = number
    return number


def _joining(original: Function) -> Function:
    def join(thread: threading.Thread, timeout: float | None = None) -> None:
        scheduler = Scheduler.here()
        joined = getattr(thread.run, "__self__", None)
        if isinstance(joined, OsThread) and not joined.has_ended and thread is not threading.current_thread():
            if scheduler is None:
                raise RuntimeError("a simulated thread runs only while time passes: wait with world.run_until(…)")
            _stop_dropped_pool(scheduler, thread)
            caller = scheduler.caller()
            joined.joining[caller] = None
            caller.wait(lambda: joined.has_ended, timeout)
        elif scheduler is None:
            original(thread, timeout)
        elif is_on_host(scheduler) and thread is threading.main_thread() and thread is not threading.current_thread():
            _shutdown_of(scheduler).main_has_ended.wait(timeout)
        else:
            with scheduler.loop.outside():
                original(thread, timeout)

    return join


STAND_INS.append((threading.Thread, "join", _joining))


@stand_in(threading, "enumerate")
def _enumerate(scheduler: Scheduler, _: Function) -> list[threading.Thread]:
    own = [thread for thread in scheduler.threads if thread.process is scheduler.process]
    return [threading.main_thread(), *(thread.thread for thread in own if isinstance(thread, OsThread))]


@stand_in(threading, "active_count")
def _active_count(_: Scheduler, __: Function) -> int:
    return len(threading.enumerate())


@host_stand_in(ctypes.pythonapi, "PyThreadState_SetAsyncExc")
def _set_async_error(scheduler: Scheduler, _: Function, ident: Any, error: Any) -> int:
    """Raise an error in another thread, as dramatiq's time limits do. The real function would hit the scheduler."""
    if isinstance(error, ctypes.py_object):
        error = error.value if error else None
    for thread in scheduler.threads:
        if thread.process is not scheduler.process or not isinstance(thread, OsThread | MainThread):
            continue
        real = thread.thread if isinstance(thread, OsThread) else threading.main_thread()
        if real.ident == getattr(ident, "value", ident):
            thread.async_error = error or None  # a null pointer withdraws it
            if thread is scheduler.current:
                thread.raise_async_error()
            return 1
    return 0


class _Shutdown:
    """The progress of a process's shutdown, after its main thread has returned."""

    def __init__(self) -> None:
        self.refuses_work = False  # for thread pools
        self.main_has_ended = threading.Event()


def _shutdown_of(scheduler: Scheduler) -> _Shutdown:
    if _Shutdown not in scheduler.locals:
        scheduler.locals[_Shutdown] = _Shutdown()
    shutdown: _Shutdown = scheduler.locals[_Shutdown]
    return shutdown


@host_stand_in(threading.Thread, "is_alive")
def _is_alive(scheduler: Scheduler, original: Function, thread: threading.Thread) -> Any:
    if thread is threading.main_thread():
        return not _shutdown_of(scheduler).main_has_ended.is_set()
    return original(thread)


def join_all(scheduler: Scheduler) -> None:
    """Do what Python does when the main thread returns: shut down the pools, and join all non-daemon threads."""
    shutdown = _shutdown_of(scheduler)
    shutdown.refuses_work = is_on_host(scheduler)
    for reference, own in [*_pools(scheduler).items()]:
        (reference() or own).shutdown()
    shutdown.main_has_ended.set()
    while awaited := [thread for thread in threading.enumerate()[1:] if not thread.daemon]:
        awaited[0].join()


# -- pools -------------------------------------------------------------------------------------------------------------


class _Workers(list[threading.Thread]):
    """The threads of a pool, in a fixed order. The order of a set would depend on memory addresses."""

    add = list.append


class _NumberedFuture(Future[Any]):
    """A future whose hash is the same in each run, so that ``as_completed`` and ``wait`` are deterministic."""

    number: int

    def __hash__(self) -> int:
        return self.number


def number_future(scheduler: Scheduler, future: Any) -> Any:
    future.__class__ = _NumberedFuture
    future.number = _count(scheduler, Future)
    return future


def _pools(scheduler: Scheduler) -> dict[ref[ThreadPoolExecutor], ThreadPoolExecutor]:
    """Return the calling process's copy of each pool that it has used."""
    pools: dict[ref[ThreadPoolExecutor], ThreadPoolExecutor] = scheduler.locals.setdefault(_pools, {})
    return pools


def _stop_dropped_pool(scheduler: Scheduler, joined: threading.Thread) -> None:
    """End the workers of a pool that nothing refers to. Doing so at the drop would depend on the garbage collector."""
    for reference, own in [*_pools(scheduler).items()]:
        if reference() is None and joined in own._threads:
            own.shutdown(wait=False)


def _own(scheduler: Scheduler, pool: ThreadPoolExecutor) -> ThreadPoolExecutor:
    """The calling process's copy of ``pool``. One in a library's global would share its threads among machines."""
    pools = _pools(scheduler)
    if vars(pool).get("_is_copy"):
        return pool
    if ref(pool) not in pools:
        own = pools[ref(pool)] = ThreadPoolExecutor(pool._max_workers, pool._thread_name_prefix or "")
        for name in vars(pool).keys() & {"_initializer", "_initargs", "_create_worker_context", "_shutdown"}:
            setattr(own, name, getattr(pool, name))
        vars(own).update(_threads=_Workers(), _is_copy=True)
        if pool in scheduler.locals.get(_new_pool, ()):
            _show_threads(scheduler, pool, own)
    return pools[ref(pool)]


def _show_threads(scheduler: Scheduler, pool: Any, own: Any) -> None:
    """Let the process that has created a pool find the workers in it, as code that joins or counts them expects."""
    assert scheduler.process is not None
    reference = ref(pool)

    def hide(_: object) -> None:
        if (shared := reference()) is not None:
            shared._threads = set()

    pool._threads = own._threads
    scheduler.process.on_end[hide] = None


@stand_in(ThreadPoolExecutor, "__init__")
def _new_pool(
    scheduler: Scheduler,
    original: Function,
    pool: ThreadPoolExecutor,
    max_workers: int | None = None,
    thread_name_prefix: str = "",
    *args: Any,
    **options: Any,
) -> None:
    prefix = thread_name_prefix or f"ThreadPoolExecutor-{_count(scheduler, ThreadPoolExecutor)}"
    original(pool, POOL_SIZE if max_workers is None else max_workers, prefix, *args, **options)
    if is_on_host(scheduler):
        scheduler.locals.setdefault(_new_pool, WeakSet()).add(pool)


@stand_in(ThreadPoolExecutor, "submit")
def _submit(scheduler: Scheduler, original: Function, pool: Any, /, *args: Any, **options: Any) -> Any:
    # The default pool also serves nodes, whose real executor outlasts the main thread.
    if pool is not _DEFAULT_POOL and _shutdown_of(scheduler).refuses_work:
        raise RuntimeError("cannot schedule new futures after interpreter shutdown")
    return number_future(scheduler, original(_own(scheduler, pool), *args, **options))


@stand_in(ThreadPoolExecutor, "shutdown")
def _shutdown(scheduler: Scheduler, original: Function, pool: Any, *args: Any, **options: Any) -> None:
    original(_own(scheduler, pool), *args, **options)


_DEFAULT_POOL = ThreadPoolExecutor(POOL_SIZE, "asyncio")  # only its copies ever have threads


def run_in_executor[T](
    loop: asyncio.AbstractEventLoop, executor: Executor | None, work: Callable[..., T], *args: Any
) -> asyncio.Future[T]:
    """``loop.run_in_executor``. The executors of a node get a simulated thread for each job."""
    if executor is None:
        executor = _DEFAULT_POOL
    if isinstance(executor, ProcessPoolExecutor) and not _can_start_children():
        work = partial(_call_with_copies, work)
    elif not isinstance(executor, KilledOnCancel | _Threads):
        return asyncio.wrap_future(executor.submit(work, *args), loop=loop)
    result: Future[T] = Future()

    def run() -> None:
        if result.set_running_or_notify_cancel():
            if isinstance(executor, KilledOnCancel):
                _halt_on_cancel(waited)
            try:
                value = work(*args)
            except BaseException as error:  # noqa: BLE001 - raised where the result is awaited
                result.set_exception(error)
            else:
                result.set_result(value)

    waited = asyncio.wrap_future(result, loop=loop)
    threading.Thread(target=run, daemon=True).start()
    return waited


def _can_start_children() -> bool:
    scheduler = Scheduler.here()
    return os.name == "posix" and scheduler is not None and is_on_host(scheduler)


def _call_with_copies[T](work: Callable[..., T], *args: Any) -> T:
    """Stand in for the child of a pool, which gets its work and returns its result through ``pickle``."""
    work, args = pickle.loads(pickle.dumps((work, args)))
    value: T = pickle.loads(pickle.dumps(work(*args)))
    return value


def _halt_on_cancel(waited: asyncio.Future[Any]) -> None:
    """Let the calling thread run no further once ``waited`` is cancelled, not even its ``finally`` blocks."""
    scheduler = Scheduler.here()
    assert scheduler is not None
    thread = scheduler.caller()
    waited.add_done_callback(lambda _: thread.interruptions.append(thread.halt) if waited.cancelled() else None)
