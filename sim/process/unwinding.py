"""Runs the ``finally`` and ``with`` blocks of the apps that are still running when their world is closed.

They release what later worlds share with this one, such as a global lock, a real file or a ``mock.patch``. Each wait
raises ``WorldEnded`` meanwhile, which no ``except Exception`` catches. Code that still does not end is left suspended.
"""

import asyncio
import contextvars
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Any

from greenlet import getcurrent, greenlet

from gossamer.sim.base.dead_code import keep_forever
from gossamer.sim.base.occurrence import OWNER
from gossamer.sim.base.task import SimTask

WAITS_MAX = 100  # per task or thread, each of which raises ``WorldEnded``
STEPS_MAX = 500_000  # lines and calls, against a loop that neither waits nor fails

# Python 3.15 crashes at an exception in a greenlet that was suspended before the first change of monitoring.
sys.monitoring.restart_events()  # counts as that change, and traces nothing


class WorldEnded(BaseException):
    """Unwinds a task or a thread when its world is closed."""


def watch(abandon: Callable[[], object], stack: Iterable[FrameType] = ()) -> None:
    """Call ``abandon``, which must not return, after ``STEPS_MAX`` steps in ``stack`` and in later calls."""
    steps = 0

    def trace(*_: object) -> Any:
        nonlocal steps
        steps += 1
        if steps > STEPS_MAX:
            sys.settrace(None)
            keep_forever(getcurrent())
            sys.call_tracing(abandon, ())  # or Python would take this thread to be inside a tracer from now on
        return trace

    for frame in stack:
        frame.f_trace = trace
    sys.settrace(trace)


@contextmanager
def restoring_tracer() -> Iterator[None]:
    """Restore the trace function of a debugger or of coverage.py, which ``watch`` replaces."""
    tracer = sys.gettrace()
    try:
        yield
    finally:
        if sys.gettrace() is not tracer:
            sys.settrace(tracer)


def unwind_task(task: SimTask[Any]) -> None:
    """Raise ``WorldEnded`` at each ``await`` of a task, until the task has ended."""
    coroutine: Any = task.get_coro()
    caller = getcurrent()
    loop = task.get_loop()
    running = asyncio._get_running_loop()

    def unwind() -> None:
        OWNER.set(task.owner)
        watch(caller.switch)
        with suppress(BaseException):
            for _ in range(WAITS_MAX):
                coroutine.throw(WorldEnded())
        sys.settrace(None)

    # With a loop, a clean-up gets as far as its next wait. Without one, it would fail before that.
    asyncio._set_running_loop(loop)
    asyncio._enter_task(loop, task)
    try:
        with restoring_tracer():
            greenlet(contextvars.copy_context().run).switch(unwind)
    finally:
        asyncio._set_running_loop(
            loop
        )  # a library's greenlet may have unwound ``asyncio.run``, and asyncio checks this
        with suppress(RuntimeError):  # it has left by itself, to block
            asyncio._leave_task(loop, task)
        asyncio._set_running_loop(running)
