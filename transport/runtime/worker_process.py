"""Runs heavy work in a separate process, where it cannot stall the event loop.

A thread is not enough. Decoding a state of 20 MB takes a few long calls into C that hold the GIL, and the new objects
trigger garbage collections that stop all threads (measured: five pauses of 0.1 s for one snapshot).
"""

import contextlib
import gc
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

from gossamer.transport.spool import COPY_BYTES, Spool, Spools
from gossamer.transport.system.processes import DETACHED, lower_priority

_START = "import sys; sys.path[:] = sys.argv[1:]; from gossamer.transport.runtime.worker_process import serve; serve()"


class WorkerProcess:
    """Runs one function at a time, each in a new process. ``call`` blocks, and another thread may call ``end``.

    A ``memoryview`` in the arguments or the answer travels in parts, and is collected by ``spool`` at the other end.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._has_ended = False
        self.spool: Spools = Spool

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Return ``function(*arguments)``. The function must be pure, and importable by its name.

        If the process gives no result, the function runs in this one. That covers a program that cannot start another
        Python, a process that was killed, and a function that raises.
        """
        if is_python(sys.executable):
            with contextlib.suppress(OSError, EOFError, pickle.UnpicklingError, RuntimeError):
                return self._ask(function, arguments)
        if self._has_ended:
            raise InterruptedError("the node was stopped")
        return function(*arguments)

    def _ask[T](self, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        command = [sys.executable, "-c", _START, *map(str, sys.path)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, **DETACHED) as process:
            self._process = process
            if self._has_ended:  # ``end`` may have run before it could see the process
                process.kill()
            assert process.stdin is not None and process.stdout is not None
            try:
                pickle.dump(self.spool, process.stdin)
                _send((function, arguments), process.stdin)
                answer: T = _receive(process.stdout, self.spool)
            finally:
                process.kill()  # otherwise the end of the ``with`` block would wait for it
                self._process = None
        return answer

    def end(self) -> None:
        """Kill the running process. Its call, and all later ones, raise ``InterruptedError``."""
        self._has_ended = True
        process = self._process  # read once, because the calling thread may reset it
        if process is not None:
            process.kill()


def is_python(executable: str | None) -> bool:
    """Whether ``executable`` is a Python interpreter, and not a server or application that embeds one."""
    return not getattr(sys, "frozen", False) and Path(executable or "").name.lower().startswith(("python", "pypy"))


def serve() -> None:
    """The main function of the worker process: read one call, and write its result."""
    gc.disable()  # the process exits before a collection would be useful
    lower_priority()
    spool = pickle.load(sys.stdin.buffer)
    function, arguments = _receive(sys.stdin.buffer, spool)
    _send(function(*arguments), sys.stdout.buffer)


def _send(value: object, pipe: IO[bytes]) -> None:
    """Write the sizes of the views in ``value``, their content, and then the pickle (out-of-band buffers, PEP 574)."""
    views: list[pickle.PickleBuffer] = []
    rest: list[bytes] = []
    pickler = pickle.Pickler(SimpleNamespace(write=rest.append), 5, buffer_callback=views.append)
    pickler.dispatch_table = {memoryview: lambda view: (memoryview, (pickle.PickleBuffer(view),))}
    pickler.dump(value)
    pickle.dump([len(view.raw()) for view in views], pipe)
    pipe.writelines((*views, *rest))
    pipe.flush()


def _receive(pipe: IO[bytes], spool: Spools) -> Any:
    views = [spool().finish(_parts(pipe, size)) for size in pickle.load(pipe)]
    return pickle.load(pipe, buffers=views)


def _parts(pipe: IO[bytes], size: int) -> Iterator[bytes]:
    while size and (part := pipe.read(min(size, COPY_BYTES))):  # if it ends early, the next read raises
        size -= len(part)
        yield part
