"""A pool of processes that reports a worker's death, and that can be stopped at any moment.

The pools of the standard library do not fit. ``multiprocessing.Pool`` waits forever for the result of a dead worker.
It also stops its workers while it holds the lock that they wait for, so one that gets SIGTERM just before that wait
never runs its Python handler. ``ProcessPoolExecutor`` cannot end a running call before Python 3.14.

Here each worker has its own pipe, and the end of that pipe wakes either side.
"""

from __future__ import annotations

import multiprocessing
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from multiprocessing.connection import wait
from typing import Any, Generic, NamedTuple, TypeVar

from sim.base.forks import CLEAN_UP_S, ChildDied, child_died

Item = TypeVar("Item")
Value = TypeVar("Value")

EXIT_S = CLEAN_UP_S + 5  # a worker first waits for its forked child, and is killed after this time


class _Raised(NamedTuple):
    error: Exception
    traceback: str  # pickling drops that of the error


def _serve(pipe: Any, prepare: Callable[[], None], function: Callable[[Any], object]) -> None:
    """The main function of a worker. It answers each item, until the parent closes the pipe or ends."""
    prepare()
    with suppress(EOFError, ConnectionError):
        while True:
            item = pipe.recv()
            try:
                answer = function(item)
            except Exception as error:  # noqa: BLE001 - the parent raises it
                answer = _Raised(error, traceback.format_exc())
            pipe.send(answer)


class _Worker:
    def __init__(self, prepare: Callable[[], None], function: Callable[[Any], object]) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, its_end = context.Pipe()
        self.process = context.Process(target=_serve, args=(its_end, prepare, function), daemon=True)
        self.answered = 0
        with its_end:
            self.process.start()

    def wait_for_exit(self, timeout_s: float) -> int:
        """Return the exit code. A process that still runs after the timeout is killed."""
        self.process.join(timeout_s)
        self.process.kill()
        self.process.join()
        return self.process.exitcode or 0


class WorkerPool(Generic[Item, Value]):
    """Calls ``function`` in at most ``size`` spawned processes, which first call ``prepare``.

    A worker is replaced after ``items_per_worker`` items. Leaving the ``with`` block ends all workers.
    """

    def __init__(
        self, function: Callable[[Item], Value], prepare: Callable[[], None], size: int, items_per_worker: int | None
    ) -> None:
        if size < 1:
            raise ValueError(f"the number of processes must be at least 1, got {size}")
        self._function = function
        self._prepare = prepare
        self._size = size
        self._items_per_worker = items_per_worker
        self._workers: list[_Worker] = []  # all that may still run: busy, idle, or exiting after their last item
        self._idle: list[_Worker] = []
        self._busy: dict[_Worker, int] = {}  # with the index of its item

    def __enter__(self) -> WorkerPool[Item, Value]:
        return self

    def __exit__(self, *_: object) -> None:
        for worker in self._workers:
            worker.process.terminate()
            worker.pipe.close()
        deadline = time.monotonic() + EXIT_S
        for worker in self._workers:
            worker.wait_for_exit(max(0.0, deadline - time.monotonic()))

    def map(self, items: Sequence[Item]) -> Iterator[Value | ChildDied]:
        """Yield the result for each item in order, or ``ChildDied`` if its worker has ended without one."""
        unsent = deque(enumerate(items))
        answers: dict[int, Value | ChildDied | _Raised] = {}
        self._send(unsent)
        for index in range(len(items)):
            while index not in answers:
                answers.update(self._receive())
                self._send(unsent)
            answer = answers.pop(index)
            if isinstance(answer, _Raised):
                raise answer.error from RuntimeError(f"in a worker:\n{answer.traceback}")
            yield answer

    def _send(self, unsent: deque[tuple[int, Item]]) -> None:
        while unsent and len(self._busy) < self._size:
            index, item = unsent.popleft()
            worker = self._idle.pop() if self._idle else self._start_worker()
            self._busy[worker] = index
            with suppress(ConnectionError):  # ``_receive`` reports a dead worker
                worker.pipe.send(item)

    def _start_worker(self) -> _Worker:
        self._workers = [worker for worker in self._workers if worker.process.is_alive()]
        worker = _Worker(self._prepare, self._function)
        self._workers.append(worker)
        return worker

    def _receive(self) -> dict[int, Value | ChildDied | _Raised]:
        """Wait until a worker has answered or ended, and return the answers by the index of their items."""
        ready = wait([worker.pipe for worker in self._busy])
        finished = [worker for worker in self._busy if worker.pipe in ready]
        return {self._busy.pop(worker): self._answer_of(worker) for worker in finished}

    def _answer_of(self, worker: _Worker) -> Value | ChildDied | _Raised:
        try:
            answer: Value | _Raised = worker.pipe.recv()
        except (EOFError, OSError):
            worker.pipe.close()
            return child_died(worker.wait_for_exit(EXIT_S))
        worker.answered += 1
        if worker.answered == self._items_per_worker:
            worker.pipe.close()  # so it exits
        else:
            self._idle.append(worker)
        return answer
