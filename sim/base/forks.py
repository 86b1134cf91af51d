"""Runs a world in a forked child, so that its memory and its changes to globals end with it.

The code of a crashed process is never freed (``dead_code.py``), so one Python process cannot run many seeds of a large
app. A child would spend most of its time on imports. It therefore reports the shared libraries that it has loaded, and
the parent imports them for the next child. The parent itself runs no world.
"""

import atexit
import ctypes
import gc
import importlib
import os
import pickle
import signal
import sys
import tempfile
import time
import traceback
import warnings
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from importlib.machinery import PathFinder
from typing import IO, NoReturn

from gossamer.sim.base.errors import SimError
from gossamer.sim.base.interrupts import interrupt
from gossamer.sim.base.place import is_of_library

Call = tuple[Callable[..., object], tuple[Hashable, ...]]

CAN_FORK = sys.platform == "linux"  # the system libraries of macOS do not survive a fork
CLEAN_UP_S = 10  # an interrupted child is killed after this time
POLL_S = 0.01  # for the end of such a child
PR_SET_PDEATHSIG = 1  # see prctl(2)
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)

_children: list[int] = []  # the pid of the running child, if there is one
_own_pids: set[int] = set()  # that of this process if it is a child, and those of its ancestors that are
_requested: dict[Call, None] = {}  # by this process, of its parent
_repeated: set[Call] = set()  # by this process, for its children


class ChildDied(SimError):
    """The process of a run ended without a result."""


def child_died(exit_code: int) -> ChildDied:
    """Return the error for such a process. A negative ``exit_code`` is the signal that has ended it."""
    cause = signal.strsignal(-exit_code) if exit_code < 0 else f"exit code {exit_code}"
    return ChildDied(f"the process of the run ended without a result: {cause}")


def is_child() -> bool:
    """Whether this process ends with its run, so that it may be changed for good."""
    return os.getpid() in _own_pids


def repeat_in_parent(function: Callable[..., object], *args: Hashable) -> None:
    """If this is a forked child, let its parent make this call once, so that later children inherit the effect."""
    _requested[function, args] = None


def run_forked[T](work: Callable[[], T], *, repeats_calls: bool = True) -> T:
    """Call ``work`` in a child process, and return its result, which must be picklable. Raises ``ChildDied``.

    Without ``repeats_calls``, this process stays unchanged: it ignores the child's imports and ``repeat_in_parent``.
    """
    _flush_output()
    with tempfile.TemporaryFile() as answer:
        exit_code = _run_child(work, answer)
        if exit_code != 0 or not answer.tell():
            raise child_died(exit_code)
        answer.seek(0)
        result: T
        result, calls = pickle.load(answer)
    if not repeats_calls:
        return result
    for function, args in calls:
        if (function, args) not in _repeated:
            _repeated.add((function, args))
            with suppress(Exception):  # the next child then makes the call itself, and reports the error
                function(*args)
    return result


def exit_with_child(*_: object) -> NoReturn:
    """A signal handler: let the child remove its disks and servers, and exit. An exception could be swallowed."""
    try:
        _stop_child()
        atexit._run_exitfuncs()
    finally:
        os._exit(1)


def _run_child(work: Callable[[], object], answer: IO[bytes]) -> int:
    """Fork, and return the child's exit code."""
    # Python ignores an exception in its hooks around a fork, so a signal there would be lost.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    try:
        # Python warns of any other thread, such as those of pytest-xdist and numpy. The child uses none of them.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            pid = os.fork()
        if pid == 0:
            _serve(work, answer)
        _children.append(pid)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _, status = os.waitpid(pid, 0)
        _children.clear()
    finally:
        _stop_child()
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return os.waitstatus_to_exitcode(status)


def _stop_child() -> None:
    for pid in _children:
        with suppress(ProcessLookupError, ChildProcessError):
            os.kill(pid, signal.SIGTERM)
            # Python misses a signal that arrives just before a wait begins. Such a child never sets its own limit.
            deadline = time.monotonic() + 2 * CLEAN_UP_S
            while not os.waitpid(pid, os.WNOHANG)[0]:
                if time.monotonic() > deadline:
                    os.kill(pid, signal.SIGKILL)
                time.sleep(POLL_S)
    _children.clear()


def _serve(work: Callable[[], object], answer: IO[bytes]) -> NoReturn:
    """Do the work of a forked child, and exit."""
    exit_code = 1
    try:
        atexit._clear()  # those handlers clean up for the parent
        gc.freeze()  # a collection would copy every page of the parent
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent passes Ctrl-C on, as SIGTERM
        signal.signal(signal.SIGTERM, _interrupt)
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
        _own_pids.add(os.getpid())
        _requested.clear()
        inherited = set(sys.modules)
        result = work()
        libraries = tuple(name for name in [*sys.modules] if name not in inherited and _is_library(name))
        repeat_in_parent(_import_libraries, libraries)
        pickle.dump((result, [*_requested]), answer)
        answer.flush()
        exit_code = 0
    except Exception:  # noqa: BLE001 - the parent raises ``ChildDied``
        traceback.print_exc()
    finally:
        try:
            signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
            atexit._run_exitfuncs()
            _flush_output()
        finally:
            os._exit(exit_code)


def _interrupt(*_: object) -> None:
    """End the run as Ctrl-C does, so that its world removes its disks and servers."""
    # This may interrupt a simulated process, for which the module ``signal`` is replaced.
    libc = ctypes.CDLL(None)
    libc.signal(signal.SIGTERM, ctypes.c_void_p(signal.SIG_IGN))
    libc.signal(signal.SIGALRM, ctypes.c_void_p(signal.SIG_DFL))
    libc.alarm(CLEAN_UP_S)
    interrupt()


def _flush_output() -> None:
    sys.stdout.flush()
    sys.stderr.flush()


def _is_library(name: str) -> bool:
    file = getattr(sys.modules[name], "__dict__", {}).get("__file__")  # ``getattr`` would load a lazy module
    return isinstance(file, str) and is_of_library(file) and not name.endswith("__main__")


class _NotShared(BaseException):
    """Aborts an import. From an ``ImportError``, a library would conclude that the package is missing."""


class _OnlyShared:
    """An import hook that refuses all other packages than those of ``modules``.

    The others are loaded anew by each simulated process. An add-on of Django must find the copy of such a process.
    """

    def __init__(self, modules: Sequence[str]) -> None:
        self._packages = {name.partition(".")[0] for name in modules} | sys.stdlib_module_names

    def find_spec(self, name: str, path: object, target: object = None) -> None:
        if path is None and name not in self._packages and PathFinder.find_spec(name) is not None:
            raise _NotShared


def _import_libraries(names: Sequence[str]) -> None:
    """Import what can be imported outside of the app. The rest is left to each child."""
    hook = _OnlyShared(names)
    sys.meta_path.insert(0, hook)
    failed: set[str] = set()
    try:
        for name in names:
            package = name.partition(".")[0]
            if package in failed:
                continue
            try:
                with warnings.catch_warnings(action="ignore"):
                    importlib.import_module(name)
            except Exception, SystemExit, _NotShared:  # noqa: BLE001 - the child will meet it again, if it matters
                failed.add(package)
    finally:
        sys.meta_path.remove(hook)
    # A package that has failed leaves its modules behind, and its next import would not bind them as attributes.
    for name in sorted(names):
        parent = name.rpartition(".")[0]
        if parent and parent not in sys.modules:
            sys.modules.pop(name, None)
