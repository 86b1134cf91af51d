"""The daemon threads behind ``Env.offload``.

A ``ThreadPoolExecutor`` would delay the program's exit, and refuses work once the exit has begun.
"""

import threading
from collections.abc import Callable
from queue import SimpleQueue

Queue = SimpleQueue[Callable[[], None] | None]


class WorkerThread:
    """A thread that runs functions one at a time, in order. They must not raise.

    It ends after ``end``, or with the last reference to this object.
    """

    def __init__(self, name: str) -> None:
        self._queue: Queue = SimpleQueue()  # ``SystemEnv`` limits its length to ``OFFLOADS_MAX``
        self._thread = threading.Thread(target=_work, args=(self._queue,), name=name, daemon=True)
        self._thread.start()

    def do(self, work: Callable[[], None]) -> None:
        self._queue.put(work)

    def end(self, wait_s: float = 0.0) -> None:
        """Stop the thread after the queued work, and wait at most ``wait_s`` for that."""
        self._queue.put(None)
        if wait_s:
            self._thread.join(wait_s)

    __del__ = end


def _work(queue: Queue) -> None:
    while (work := queue.get()) is not None:
        work()
        del work  # it may hold a large space, which must not stay in memory while the thread is idle
