"""Handles requests to stop the process: signals on Unix, and console events on Windows."""

import asyncio
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

if sys.platform == "win32":
    from gossamer.transport.system import jobs, win32

HANG_UP = 1  # the number of SIGHUP
CLOSING_GRACE_S = 1.0  # part of the five seconds after which Windows kills the processes of a closed console
_CLOSING_WAIT_S = 60.0
_BREAK_EVENT = 1
_CLOSE_EVENT = 2
_SHUTDOWN_EVENT = 6

_console_closed = threading.Event()
_console_handlers: list[object] = []  # Windows calls them, so they must never be freed


def termination_signals() -> list[int]:
    """Return SIGTERM, and SIGHUP unless the system lacks it or this process ignores it, as under nohup."""
    if sys.platform != "win32" and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        return [signal.SIGTERM, signal.SIGHUP]
    return [signal.SIGTERM]


def on_stop_signal(handle: Callable[[int], None]) -> None:
    """Call ``handle`` with the number of each signal to stop, also while the running loop is blocked.

    On Windows, a closed console and the request of a parent count as ``HANG_UP``, and arrive on another thread.
    """
    if sys.platform == "win32":

        def hang_up() -> None:
            with suppress(RuntimeError):  # the loop is closed
                handle(HANG_UP)

        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, lambda number, _: handle(number))
        # If the wake-up socket is full, the loop is already being woken.
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
        _console_handlers.append(win32.ConsoleHandler(partial(_on_console_event, hang_up)))
        win32.SetConsoleCtrlHandler(_console_handlers[-1], True)
        jobs.on_stop_request(hang_up)
    else:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, *termination_signals()):
            loop.add_signal_handler(number, lambda: None)  # wakes an idle loop: Python runs `handle` only then
            signal.signal(number, lambda number, _: handle(number))
        _let_forks_terminate()


def affordable_grace_s(grace_s: float) -> float:
    """Return ``grace_s``, shortened if Windows is about to kill this process because its console was closed."""
    return min(grace_s, CLOSING_GRACE_S) if _console_closed.is_set() else grace_s


def _on_console_event(hang_up: Callable[[], None], event: int) -> bool:
    if event == _BREAK_EVENT:
        signal.raise_signal(signal.SIGINT)
        return True
    if event not in (_CLOSE_EVENT, _SHUTDOWN_EVENT):
        return False  # Python makes a signal of Ctrl-C
    _console_closed.set()
    hang_up()
    time.sleep(_CLOSING_WAIT_S)  # Windows kills the process as soon as this returns
    return True


if sys.platform != "win32":

    def _let_forks_terminate() -> None:
        """Give a forked process the default action of SIGTERM, by which ``multiprocessing`` ends its workers.

        The signal is blocked during the fork, since one that came before the reset would be lost. Ctrl-C keeps its
        handler: it reaches the whole process group, and the workers of a step need its grace period.
        """
        block = partial(signal.pthread_sigmask, signal.SIG_BLOCK, [signal.SIGTERM])
        unblock = partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, [signal.SIGTERM])
        ours = signal.getsignal(signal.SIGTERM)

        def reset() -> None:
            if signal.getsignal(signal.SIGTERM) is ours:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
            unblock()

        os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
