"""Starts, cancels and inspects asyncio tasks, and resolves the futures that they wait for."""

import asyncio
from collections.abc import Coroutine, Iterable, Iterator
from contextvars import Context, ContextVar, copy_context
from types import FrameType
from typing import Any

OBSERVER: ContextVar[Any] = ContextVar("gossamer.observer", default=None)
"""Follows what a function of the application schedules. Work that the node starts meanwhile must not inherit it."""


def unobserved_context() -> Context:
    """Return a copy of the current context without its observer."""
    context = copy_context()
    if OBSERVER.get() is not None:
        context.run(OBSERVER.set, None)
    return context


def start_later[T](
    work: Coroutine[Any, Any, T],
    name: str,
    loop: asyncio.AbstractEventLoop | None = None,
    context: Context | None = None,
) -> asyncio.Task[T]:
    """Run ``work`` in a task from the next turn of ``loop`` on. The default is the running loop.

    This bypasses the loop's task factory. With ``asyncio.eager_task_factory``, a short task would end inside this call,
    and the caller would then record a finished task as running.
    """
    loop = loop or asyncio.get_running_loop()
    if context is None and OBSERVER.get() is not None:
        context = unobserved_context()
    if loop.get_task_factory() is None:
        return loop.create_task(work, name=name, context=context)  # the simulator's loop keeps account of its tasks
    return asyncio.Task(work, loop=loop, name=name, context=context)


async def cancel_and_wait(tasks: Iterable[asyncio.Future[Any]]) -> None:
    """Cancel ``tasks`` and wait until all have ended. Their results and errors are discarded."""
    cancelled = list(tasks)
    for task in cancelled:
        task.cancel()
    await asyncio.gather(*cancelled, return_exceptions=True)


def resolve_if_pending(future: asyncio.Future[Any], result: object = None) -> None:
    if not future.done():
        future.set_result(result)


def settle_if_pending(future: asyncio.Future[Any], outcome: object = None) -> None:
    """Like ``resolve_if_pending``, but an ``outcome`` that is an exception is raised in the waiting task."""
    if not isinstance(outcome, BaseException):
        resolve_if_pending(future, outcome)
    elif not future.done():
        future.set_exception(outcome)


def awaiting_frames(task: asyncio.Task[Any]) -> Iterator[FrameType]:
    """Yield the frames of a suspended task. ``Task.get_stack`` has only the outermost one."""
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        yield frame
        coroutine = getattr(coroutine, "cr_await", None)
