"""Signal handling for a node's process: the first signal stops it gracefully, and the second at once."""

import asyncio
import atexit
import os
import threading
import time
from collections.abc import Callable
from functools import partial

from gossamer.mesh.core.node import HAND_OVER_S
from gossamer.transport.system import aside
from gossamer.transport.system.signals import HANG_UP, on_stop_signal
from gossamer.transport.tasks import awaiting_frames

REPEAT_S = 0.25  # a signal this soon after the first is a copy: `timeout` and `uv run` pass on what the group also gets
CLOSE_S = 30.0  # for gateways, quota rights and the last writes to disk; a guess: together they wait at most 10 s
LINGER_S = 5.0  # guess: for the clean-up of cancelled functions, once the node has stopped. It is part of ``CLOSE_S``
REPORT_S = 3.0  # for the last lines of output, which may have no reader


def stop_timeout_s(grace_s: float) -> float:
    """How long a graceful stop may take. A process that still runs after this time hangs."""
    return grace_s + HAND_OVER_S + CLOSE_S


def exit_at_once(number: int) -> None:
    """End this process as the signal ``number`` would. For the other members it is a crash."""
    os._exit(128 + number)


def exit_soon(code: int, report: Callable[[list[str]], object]) -> None:
    """End this process with ``code`` if it still runs after ``LINGER_S``. Call it on the loop, after the node's stop.

    asyncio waits without a limit for tasks that ignore their cancellation, and Python for threads. ``report`` gets
    their names, on another thread. ``atexit`` functions do not run then; once they have begun, they are not cut short.
    """
    loop = asyncio.get_running_loop()
    is_exiting = threading.Event()
    atexit.register(is_exiting.set)

    def watch() -> None:
        if not is_exiting.wait(LINGER_S):
            try:
                aside(partial(report, _still_running(loop)))(REPORT_S)
            finally:
                os._exit(code)

    aside(watch)


def _still_running(loop: asyncio.AbstractEventLoop) -> list[str]:
    """The cancelled tasks and the threads that keep the process alive, without those that asyncio waits in."""
    tasks = [f"coroutine {_function_of(each)}" for each in asyncio.all_tasks(loop) if each.cancelling()]
    threads = [each for each in threading.enumerate() if not each.daemon and each is not threading.main_thread()]
    return sorted(tasks) + [f"thread {each.name}" for each in threads if "_do_shutdown" not in each.name]


def _function_of(task: asyncio.Task[object]) -> str:
    """The innermost function that ``task`` waits in, outside asyncio and the shared waits."""
    name = task.get_name()
    for frame in awaiting_frames(task):
        if not frame.f_globals.get("__name__", "").startswith(
            ("asyncio.", "gossamer.mesh.base.waits", "gossamer.transport.tasks")
        ):
            name = f"{frame.f_code.co_name} ({frame.f_code.co_filename}:{frame.f_lineno})"
    return name


def handle_signals(stop: Callable[[], object], force: Callable[[int], object] = exit_at_once) -> None:
    """Call ``stop`` on the loop at Ctrl-C, SIGTERM or a closed terminal, and ``force`` at a second Ctrl-C or SIGTERM.

    ``force`` runs in the signal handler, so it also works while a step blocks the loop.
    """
    loop = asyncio.get_running_loop()
    first_at: float | None = None

    def handle(number: int) -> None:
        nonlocal first_at
        if first_at is None:
            first_at = time.monotonic()
            loop.call_soon_threadsafe(stop)
        elif number != HANG_UP and time.monotonic() - first_at > REPEAT_S:
            force(number)

    on_stop_signal(handle)
