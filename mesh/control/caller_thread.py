"""Starts a blocking client's coroutine in its caller's thread, and moves it to the event loop only if it has to.

A change of thread costs as much as a short request. So the coroutine runs here until it first suspends, which it does
only in ``to_loop``. A task then runs the rest, and so all rare cases, such as a takeover, need no second form.

Code that may run in a caller's thread has three rules. It awaits ``to_loop`` before it uses asyncio. Other threads may
run it at the same time. And Ctrl-C may end it at any step, so it passes what others wait for to ``after_interrupt``.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar, copy_context
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from gossamer.transport.system_env import LoopThread


@dataclass(slots=True)
class Call:
    """A call that uses ``connection``, which belongs to ``loop``."""

    loop: asyncio.AbstractEventLoop
    connection: Any
    cleanups: list[Callable[[], None]] = field(default_factory=list)


_CALL: ContextVar[Call | None] = ContextVar("gossamer.call_in_caller", default=None)


def current_call() -> Call | None:
    """Return the call that runs in this thread, or None on an event loop."""
    return _CALL.get() if asyncio._get_running_loop() is None else None


def current_loop() -> asyncio.AbstractEventLoop:
    """Return the loop on which the caller runs, or on which it would continue."""
    call = current_call()
    return asyncio.get_running_loop() if call is None else call.loop


async def to_loop() -> None:
    """Continue on the event loop. There, this does nothing."""
    if current_call() is not None:
        await asyncio.sleep(0)


async def pause(seconds: float) -> None:
    """Sleep without a change of thread."""
    if current_call() is None:
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)  # noqa: ASYNC251 - no loop runs in this thread


def after_interrupt(cleanup: Callable[[], None]) -> None:
    """Call ``cleanup`` if this call raises in its caller's thread, where Ctrl-C may skip a ``finally``."""
    if (call := current_call()) is not None:
        call.cleanups.append(cleanup)


def run_call[T](call: Call, work: Callable[[], Coroutine[Any, Any, T]], thread: LoopThread) -> T:
    """Return the result of ``work()``. ``thread`` runs the loop of ``call``, and no loop may run in this one."""
    context = copy_context()
    context.run(_CALL.set, call)
    owned = [work()]  # until the loop takes it

    async def resume() -> T:
        return await call.loop.create_task(owned.pop(), context=context)

    try:
        try:
            context.run(owned[0].send, None)
        except StopIteration as done:
            result: T = done.value
            return result
        return thread.run(resume)
    except BaseException:
        with suppress(IndexError):  # the loop has it, and cleans up
            context.run(owned.pop().close)
            for cleanup in reversed(call.cleanups):
                cleanup()
        raise
