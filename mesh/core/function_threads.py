"""Calls the functions of an application: async ones on the loop, and plain ones each in a thread of its own.

The loop's default pool has a few threads, so functions that wait for each other would deadlock in it. The pool here has
no limit, so its callers must bound the number of threads. An agent does that with its ``max_concurrency``.
"""

import asyncio
import contextvars
import inspect
import sys
import threading
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError, Executor, Future
from contextlib import suppress
from functools import partial
from queue import Empty, SimpleQueue
from types import FrameType, MethodType
from typing import Any, NamedTuple, cast

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.core.blocking import Blocking, is_loop_bound
from gossamer.mesh.core.executor_jobs import KilledOnCancel
from gossamer.mesh.core.node import CoreNode
from gossamer.transport.system import at_fork
from gossamer.transport.system_env import BorrowedLoop

IDLE_S = 30.0  # a thread without work ends after this time; a guess

HERE: contextvars.ContextVar[CoreNode] = contextvars.ContextVar("gossamer.node")
"""The node on which the running function's agent lives."""

_LOOP: contextvars.ContextVar[RunningLoop] = contextvars.ContextVar("gossamer.loop")

_Job = tuple[Future[Any], Callable[[], Any]]
_Outcome = tuple[Any, BaseException | None]


class WaitingThread(NamedTuple):
    """The thread of a function that waits in ``run_on`` for the asyncio task ``task``.

    ``handled`` is the exception that the thread is handling, which ``sys.exception`` cannot see from the loop. The task
    engine needs it to recognise the calls that a cancelled function makes while it cleans up.
    """

    task: object
    handled: BaseException | None


_WAITING: contextvars.ContextVar[WaitingThread | None] = contextvars.ContextVar("gossamer.thread", default=None)


def waiting_thread() -> WaitingThread | None:
    """The function's thread for which the current asyncio task runs, if there is one."""
    found = _WAITING.get()
    return found if found is not None and found.task is asyncio.current_task() else None


async def call(
    function: Callable[..., Any],
    arguments: Sequence[Any],
    named: Mapping[str, Any],
    on_thread: Callable[[asyncio.Future[None]], object] | None = None,
    on_awaitable: Callable[[], object] | None = None,
) -> Any:
    """The result of ``function``, awaited if it is awaitable. A plain function runs in a thread, where
    ``agent.node`` blocks. A method of the node, or of another object on its loop, runs on the loop.

    Cancelling the call does not stop the thread. ``on_thread`` receives a future that is done when the function has
    returned there. Wait for it with ``asyncio.wait`` or a callback: a cancelled ``await`` would cancel it.
    ``on_awaitable`` is called if it has returned an awaitable there, as a plain decorator of an async function does.

    ``SystemExit`` is raised as a ``RuntimeError``, because asyncio would end the program. So are ``KeyboardInterrupt``,
    ``GeneratorExit`` and ``StopIteration`` from a thread.
    """
    note_loop()
    if is_async(function) or _needs_loop(function):
        value = function(*arguments, **named)
    else:
        value = await _in_thread(partial(function, *arguments, **named), on_thread)
        if on_awaitable is not None and inspect.isawaitable(value):
            on_awaitable()
    try:
        return await value if inspect.isawaitable(value) else value
    except SystemExit as error:
        raise as_runtime_error(error) from error


def note_loop() -> None:
    """Let each thread that inherits the current context reach the running loop."""
    _LOOP.set(RunningLoop())


def for_this_thread(node: CoreNode) -> Any:
    """Return ``node`` itself on its event loop, and its blocking form in every other thread."""
    loop = _LOOP.get(None)
    return node if loop is None or loop.is_here() else Blocking(node, loop)


async def call_as_simulated_process(work: Callable[[], Any]) -> Any:
    """The result of ``work`` in the simulator, where it would have a process of its own on a real machine."""
    note_loop()
    running = asyncio.get_running_loop().run_in_executor(KilledOnCancel(), _outcome, contextvars.copy_context(), work)
    value = _result(*await running)
    return await value if inspect.isawaitable(value) else value


def run_on(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Any]) -> Any:
    """From a function's thread: the result of ``work``, which runs on ``loop``. If it is cancelled there, this raises
    ``asyncio.CancelledError``, which ``except Exception`` lets pass."""

    handled = sys.exception()

    async def outcome() -> _Outcome:
        _WAITING.set(WaitingThread(asyncio.current_task(), handled))
        try:
            return await work, None
        except Exception as error:  # noqa: BLE001 - a future between threads would replace some errors by copies
            return None, error

    try:
        value, error = asyncio.run_coroutine_threadsafe(outcome(), loop).result()
    except CancelledError:
        work.close()
        raise asyncio.CancelledError("the attempt has ended") from None
    if error is not None:
        raise error
    return value


def is_async(function: Callable[..., Any]) -> bool:
    """Whether the function is an ``async def``, or an object whose ``__call__`` is one."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def _needs_loop(function: Callable[..., Any]) -> bool:
    """Whether ``function`` is one of gossamer's own methods, on an object that may be used only on the loop."""
    while isinstance(function, partial):
        function = function.func
    if not isinstance(function, MethodType) or isinstance(function.__self__, Blocking):
        return False
    owner: type = function.__self__.__class__
    return is_own_code(function.__module__) and is_loop_bound(owner)


def as_runtime_error(error: BaseException) -> RuntimeError:
    """An ordinary error that names ``error``."""
    return RuntimeError(f"the function raised {error!r}")


async def _in_thread(work: Callable[[], Any], on_thread: Callable[[asyncio.Future[None]], object] | None) -> Any:
    loop = asyncio.get_running_loop()
    running = loop.run_in_executor(_THREADS, _outcome, contextvars.copy_context(), work)
    try:
        if on_thread is not None:
            ended: asyncio.Future[None] = loop.create_future()
            running.add_done_callback(lambda _: None if ended.done() else ended.set_result(None))
            on_thread(ended)
        value, error = await asyncio.shield(running)
    except BaseException:
        running.add_done_callback(_discard)
        raise
    return _result(value, error)


def _result(value: Any, error: BaseException | None) -> Any:
    if isinstance(error, SystemExit | KeyboardInterrupt | GeneratorExit | StopIteration):
        raise as_runtime_error(error) from error
    if error is not None:
        raise error
    return value


def _outcome(context: contextvars.Context, work: Callable[[], Any]) -> _Outcome:
    """In the thread: run ``work``, and return its result and its error.

    The error is returned instead of raised, because a future refuses some errors, converts others, and logs those that
    are not read.
    """
    try:
        return context.run(work), None
    except BaseException as error:  # noqa: BLE001 - raised again on the loop
        return None, error


def thread_frames() -> Iterator[tuple[contextvars.Context, list[FrameType]]]:
    """Yield the context of each function that runs in a thread now, and its frames from the outermost one on."""
    for innermost in sys._current_frames().values():
        frames = []
        frame: FrameType | None = innermost
        while frame is not None and frame.f_code is not _outcome.__code__:
            frames.append(frame)
            frame = frame.f_back
        if frame is not None and (context := frame.f_locals.get("context")) is not None:
            yield context, frames[::-1]


def _discard(running: asyncio.Future[_Outcome]) -> None:
    """Close a coroutine that a thread has returned after its call was cancelled, since nothing will await it."""
    if running.cancelled():
        return
    value, _ = running.result()
    if inspect.iscoroutine(value):
        value.close()


class _Result(Future[Any]):
    """The result of a thread, which may outlive the loop that waits for it."""

    def add_done_callback(self, fn: Callable[[Future[Any]], object]) -> None:
        def notify(done: Future[Any]) -> None:
            with suppress(RuntimeError):  # the loop is closed
                fn(done)

        super().add_done_callback(notify)


class _Threads(Executor):
    """Runs each job at once, in an idle thread or a new one. A job must not raise."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Start without threads, as a forked process does."""
        self._lock = threading.Lock()
        self._idle: list[SimpleQueue[_Job]] = []

    def submit[T](self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        result = _Result()
        result.set_running_or_notify_cancel()
        with self._lock:
            jobs = self._idle.pop() if self._idle else None  # the most recent one, so that the others can end
        if jobs is None:
            jobs = SimpleQueue()
            threading.Thread(target=self._work, args=(jobs,), name="gossamer-function", daemon=True).start()
        jobs.put((result, partial(fn, *args, **kwargs)))
        return result

    def _work(self, jobs: SimpleQueue[_Job]) -> None:
        while True:
            try:
                result, work = jobs.get(timeout=IDLE_S)
            except Empty:
                with self._lock:
                    if jobs in self._idle:
                        self._idle.remove(jobs)
                        return
                continue  # a job is on its way
            value = work()
            with self._lock:
                self._idle.append(jobs)  # before the caller continues, so that its next call finds this thread
            result.set_result(value)
            del result, work, value


_THREADS = _Threads()
at_fork(_THREADS.forget)


class RunningLoop(BorrowedLoop):
    """The loop that runs now, for a ``Blocking`` proxy in a function's thread."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.current_thread()
        self._begun = set()

    def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        return cast(T, run_on(self._loop, work()))
