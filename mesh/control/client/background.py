"""Runs an event loop on a background thread, for clients in programs without asyncio."""

import asyncio
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from gossamer.mesh.base.simulated_process import SIMULATED
from gossamer.mesh.control.caller_thread import Call, run_call
from gossamer.transport.runtime.process_forks import keep
from gossamer.transport.system import at_fork
from gossamer.transport.system_env import BorrowedLoop, LoopThread

# A takeover imports the node at a moment that the program cannot know. A process that is forked in the middle of an
# import can never finish or repeat it, so forks wait for this lock.
IMPORTING = threading.RLock()
at_fork(IMPORTING.release, before=IMPORTING.acquire, in_parent=IMPORTING.release)


class PerProcess[T]:
    """Has one result of ``create`` for each process: for this one, for each fork, and for each simulated one."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._renew()
        at_fork(self._renew)

    def _renew(self) -> None:
        self._real = self._create()

    def get(self) -> T:
        if (simulated := SIMULATED.get()) is None:
            return self._real
        own: T = simulated.locals.setdefault(self, self._create())
        return own


class SharedThread:
    """One thread for a whole process, which starts at its first use. It is a daemon and is never closed, so other
    threads and ``atexit`` functions can use it to the last."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.thread: LoopThread | None = None

    def get(self) -> LoopThread:
        with self.lock:
            if self.thread is None:
                keep(thread := LoopThread())
                self.thread = thread
            return self.thread


_SHARED = PerProcess(SharedThread)


class Background(BorrowedLoop):
    """One client's use of the shared thread. That starts at its first use in each process, so this may be created
    before a fork. ``start`` runs before any other work of this client, until it has succeeded in this process.

    ``pooled`` returns the client's connection on a loop, if its calls can start in their caller's thread.
    """

    def __init__(
        self,
        start: Callable[[], Coroutine[Any, Any, Any]],
        pooled: Callable[[asyncio.AbstractEventLoop], object | None] = lambda _: None,
    ) -> None:
        self._start = start
        self._pooled = pooled
        self._started_on: LoopThread | None = None
        self._is_closed = False
        self._loop = None  # type: ignore[assignment]

    @property
    def has_ended(self) -> bool:
        return self._is_closed

    def is_here(self) -> bool:
        return (thread := _SHARED.get().thread) is not None and thread.is_here()

    def run[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        if (thread := _SHARED.get().get()) is not self._started_on:
            thread.run(self._start)
            self._started_on = thread
        return thread.run(work)

    def run_from_caller[T](self, work: Callable[[], Coroutine[Any, Any, T]]) -> T:
        thread = _SHARED.get().thread
        # The work would take a loop of the caller, as in a notebook, for its own.
        if thread is not None and thread is self._started_on and asyncio._get_running_loop() is None:
            connection = self._pooled(thread._loop)
            if connection is not None:
                return run_call(Call(thread._loop, connection), work, thread)
        return self.run(work)

    def finish(self, stop: Callable[[], Coroutine[Any, Any, Any]]) -> None:
        """Refuse further work, and run ``stop`` if the thread runs in this process."""
        if not self._is_closed and (thread := _SHARED.get().thread) is not None:
            thread.run(stop)
        self._is_closed = True
