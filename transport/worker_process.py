"""Runs work in a separate process, where it cannot block the interpreter of this one.

A thread does not help there: reading a state of 20 MB is a few calls into C that let nobody else run Python, and the
garbage collector stops everything for what it makes (seen: 0.1 s at a time, five times a fold).
"""

from __future__ import annotations

import contextlib
import gc
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any, TypeVar

from .spool import COPY_BYTES, Spool, Spools
from .system.processes import DETACHED, lower_priority

T = TypeVar("T")

_START = "import sys; sys.path[:] = sys.argv[1:]; from mesh.transport.worker_process import serve; serve()"


class Helper:
    """Calls functions elsewhere, one at a time. ``call`` blocks; ``end`` may come from another thread meanwhile.

    A ``memoryview`` in the arguments or the answer travels in parts, and is collected by ``spool`` at the other end.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._has_ended = False
        self.spool: Spools = Spool

    def call(self, function: Callable[..., T], *arguments: Any) -> T:
        """What ``function``, which is pure and has a name, returns or raises. Without an answer it is called here: not
        every program can start another Python, and a process may be killed."""
        if is_python(sys.executable):
            with contextlib.suppress(OSError, EOFError, pickle.UnpicklingError, RuntimeError):
                return self._ask(function, arguments)
        if self._has_ended:
            raise InterruptedError("the node was stopped")
        return function(*arguments)

    def _ask(self, function: Callable[..., T], arguments: tuple[Any, ...]) -> T:
        command = [sys.executable, "-c", _START, *map(str, sys.path)]
        pipe, nowhere = subprocess.PIPE, subprocess.DEVNULL
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=nowhere, **DETACHED) as process:
            self._process = process
            if self._has_ended:
                process.kill()
            assert process.stdin is not None and process.stdout is not None
            try:
                pickle.dump(self.spool, process.stdin)
                _send((function, arguments), process.stdin)
                answer: T = _receive(process.stdout, self.spool)
            finally:
                process.kill()  # it has nothing more to do, or nobody to do it for
                self._process = None
        return answer

    def end(self) -> None:
        """Nobody wants its answers any more."""
        self._has_ended = True
        if (process := self._process) is not None:
            process.kill()


def is_python(executable: str | None) -> bool:
    """Whether that starts a Python: it may be a server or a program that has one built in."""
    return not getattr(sys, "frozen", False) and Path(executable or "").name.lower().startswith(("python", "pypy"))


def serve() -> None:
    """In the process: read what to call, answer with what it returns."""
    gc.disable()  # it ends before that would pay
    lower_priority()
    spool = pickle.load(sys.stdin.buffer)
    function, arguments = _receive(sys.stdin.buffer, spool)
    _send(function(*arguments), sys.stdout.buffer)


def _send(value: object, pipe: IO[bytes]) -> None:
    """The sizes of the views in ``value``, their content, then the rest of it (out-of-band buffers, PEP 574)."""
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
