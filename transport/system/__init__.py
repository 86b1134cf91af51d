"""The portability layer for Linux, macOS and Windows. No other folder checks which system it runs on.

This folder imports nothing else of the project. This module has the clock, memory and threads of the process.
"""

from __future__ import annotations

import importlib
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import BuiltinFunctionType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from concurrent.futures import Future

if sys.platform == "win32":
    import ctypes

    from gossamer.transport.system import win32
else:
    import resource

__all__ = [
    "acquire_interruptibly",
    "aside",
    "at_fork",
    "fetch_ahead",
    "host_name",
    "memory_bytes",
    "result_of",
    "uptime_s",
    "wall_s",
]


INTERRUPT_POLL_S = 0.2  # on Windows, Ctrl-C interrupts no wait for a lock or a socket


def host_name() -> str:
    """Return this machine's name without its domain, or "node". Use it only for display, since it is not unique."""
    import socket  # `gossamer --help` loads this module

    return socket.gethostname().partition(".")[0] or "node"


def uptime_s() -> float:
    """Monotonic time in seconds that also counts while the machine sleeps, as the time of a lease must."""
    if sys.platform == "win32":
        return time.monotonic()
    else:
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def wall_s() -> float:
    """The Unix time, for code of the program that has no node at hand. A node asks its ``Env`` instead."""
    return time.time()


def memory_bytes() -> int:
    """Resident memory. On Unix without ``/proc``, or without a free file descriptor, the highest value so far."""
    if sys.platform == "win32":
        counters = win32.MemoryCounters()
        win32.GetProcessMemoryInfo(win32.THIS_PROCESS, ctypes.byref(counters), ctypes.sizeof(counters))
        return int(counters.working_set)
    else:
        try:
            return int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
        except OSError:
            return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def at_fork(
    in_child: Callable[[], object],
    before: Callable[[], object] = lambda: None,
    in_parent: Callable[[], object] = lambda: None,
) -> None:
    """Call ``in_child`` in each forked process, and the other two in its parent. Windows has none."""
    if sys.platform != "win32":
        os.register_at_fork(before=before, after_in_child=in_child, after_in_parent=in_parent)


def fetch_ahead() -> None:
    """Import aiohttp on a thread, for a program that will soon need it and has other things to import meanwhile.

    aiohttp loads the system's certificate authorities twice at import. OpenSSL releases the GIL meanwhile, so a node is
    ready 70 ms sooner.
    """
    aside(partial(importlib.import_module, "aiohttp.web_server"))


def aside(work: Callable[[], object]) -> Callable[[float], None]:
    """Run ``work`` on a daemon thread. Return a function that waits for it, with a timeout in seconds."""
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    return thread.join


def result_of[T](future: Future[T]) -> T:
    """Wait for ``future`` in a way that Ctrl-C interrupts."""
    if _must_poll():
        while not future.done():
            with suppress(TimeoutError):
                future.exception(INTERRUPT_POLL_S)
    return future.result()


def acquire_interruptibly(lock: threading.Lock) -> None:
    """Acquire ``lock`` in a way that Ctrl-C interrupts."""
    timeout_s = INTERRUPT_POLL_S if _must_poll() else -1
    while not lock.acquire(timeout=timeout_s):
        pass


def _must_poll() -> bool:
    """Whether a wait of this thread would keep Ctrl-C from being handled."""
    return (
        sys.platform == "win32"
        and isinstance(time.monotonic, BuiltinFunctionType)  # not in virtual time
        and threading.current_thread() is threading.main_thread()
    )
