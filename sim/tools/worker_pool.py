"""A pool of processes that reports a worker's death, and that can be stopped at any moment.

The pools of the standard library do not fit. ``multiprocessing.Pool`` waits forever for the result of a dead worker.
It also stops its workers while it holds the lock that they wait for, so one that gets SIGTERM just before that wait
never runs its Python handler. ``ProcessPoolExecutor`` can only end all of its workers together, and breaks
for good when one dies.

Here each worker has its own pipe, and the end of that pipe wakes either side. A dispatcher process feeds and
replaces the workers while the caller is busy. A thread could not do that: a new worker takes ``__main__`` and the
working directory from its parent, and the caller may run a world meanwhile, whose hosts replace ``__main__``.
"""

import multiprocessing
import signal
import time
import traceback
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from multiprocessing.connection import wait
from multiprocessing.util import Finalize
from typing import Any, NamedTuple

from gossamer.sim.base.forks import CLEAN_UP_S, ChildDied, child_died

EXIT_S = CLEAN_UP_S + 5  # a worker first waits for its forked child, and is killed after this time
AHEAD_MAX = 1000  # items per worker that may begin before the caller takes a result; a guess, which needs a few MB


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


class _Child:
    def __init__(self, main: Callable[..., None], *args: object) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, its_end = context.Pipe()
        self.process = context.Process(target=main, args=(its_end, *args), daemon=True)
        self.answered = 0
        with its_end:
            self.process.start()

    def send(self, message: object) -> None:
        with suppress(OSError):  # ``receive`` reports a dead process
            self.pipe.send(message)

    def receive(self) -> Any:
        """Return the next answer, or ``ChildDied`` if the process has ended without one."""
        try:
            return self.pipe.recv()
        except EOFError, OSError:
            self.pipe.close()
            return child_died(self.wait_for_exit(EXIT_S))

    def wait_for_exit(self, timeout_s: float) -> int:
        """Return the exit code. A process that still runs after the timeout is killed."""
        self.process.join(timeout_s)
        self.process.kill()
        self.process.join()
        return self.process.exitcode or 0


class WorkerPool[Item, Value]:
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
        self._exit_s = EXIT_S
        self._workers: list[_Child] = []  # in the dispatcher's copy: all that are busy, idle, or still exiting
        self._idle: list[_Child] = []
        self._busy: dict[_Child, int] = {}  # with the index of its item

    def __enter__(self) -> WorkerPool[Item, Value]:
        self._dispatcher = _Child(self._dispatch)
        # This also runs if Python exits first. multiprocessing would then kill the dispatcher, and leave its workers.
        self._stop = Finalize(None, self._stop_dispatcher, exitpriority=0)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()

    def _stop_dispatcher(self) -> None:
        self._dispatcher.send(None)  # closing is not enough, since a fork of this process may hold the pipe too
        self._dispatcher.pipe.close()
        self._dispatcher.wait_for_exit(self._exit_s + CLEAN_UP_S)

    def map(self, items: Sequence[Item]) -> Iterator[Value | ChildDied]:
        """Yield the result for each item in order, or ``ChildDied`` if its worker has ended. Call this only once."""
        self._dispatcher.send(items)
        for index in range(len(items)):
            self._dispatcher.send(index)
            answer = self._dispatcher.receive()
            if isinstance(answer, _Raised):
                raise answer.error from RuntimeError(f"in a worker:\n{answer.traceback}")
            yield answer

    def _dispatch(self, caller: Any) -> None:
        """The dispatcher's main function. It receives the items, then the index of each wanted answer, then None."""
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the caller handles Ctrl-C
        signal.signal(signal.SIGTERM, lambda *_: None)  # and this too; the workers would inherit SIG_IGN
        multiprocessing.current_process().daemon = False  # a daemon may have no children
        with suppress(EOFError, ConnectionError):
            self._answer_caller(caller)
        for worker in self._workers:
            worker.process.terminate()
            worker.pipe.close()
        deadline = time.monotonic() + self._exit_s
        for worker in self._workers:
            worker.wait_for_exit(max(0.0, deadline - time.monotonic()))

    def _answer_caller(self, caller: Any) -> None:
        unsent = deque(enumerate(caller.recv() or ()))
        answers: dict[int, object] = {}
        wanted: int | None = -1
        while wanted is not None:
            if wanted in answers:
                caller.send(answers.pop(wanted))
            self._send(unsent, last=wanted + AHEAD_MAX * self._size)
            ready = wait([caller, *(worker.pipe for worker in self._busy)])
            finished = [worker for worker in self._busy if worker.pipe in ready]
            answers.update({self._busy.pop(worker): self._answer_of(worker) for worker in finished})
            if caller in ready:
                wanted = caller.recv()

    def _send(self, unsent: deque[tuple[int, Item]], last: int) -> None:
        while unsent and unsent[0][0] <= last and len(self._busy) < self._size:
            index, item = unsent.popleft()
            worker = self._idle.pop() if self._idle else self._start_worker()
            self._busy[worker] = index
            worker.send(item)

    def _start_worker(self) -> _Child:
        self._workers = [worker for worker in self._workers if worker.process.is_alive()]
        worker = _Child(_serve, self._prepare, self._function)
        self._workers.append(worker)
        return worker

    def _answer_of(self, worker: _Child) -> object:
        answer = worker.receive()
        worker.answered += 1
        if worker.answered == self._items_per_worker or worker.pipe.closed:
            worker.pipe.close()  # so it exits
        else:
            self._idle.append(worker)
        return answer
