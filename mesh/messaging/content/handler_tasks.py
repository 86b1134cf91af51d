"""Runs a handler with a time limit, and cancels it only once, so that its clean-up can finish.

A handler has several reasons to end: its deadline, a caller that gives up, a lost link, the stop of its node. They
often come together, since a caller times out when the handler does. asyncio raises each cancellation at the current
``await``, so a second one would interrupt the ``finally`` block that the first has started.

So the first reason cancels the handler, and later ones take effect when it has ended. A handler that hangs in its
clean-up, or ignores the cancellation, is cancelled again ``CLEAN_UP_NS`` after the first ``HandlerTask.cancel``, or
sooner if its node stops. Its deadline alone does not start that timer.
"""

import asyncio
import inspect
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import Context, copy_context
from math import inf
from typing import Any

from gossamer.mesh.messaging.content.handler import CancelledInside, OutOfTime
from gossamer.mesh.messaging.content.received import Message, Request, at_work, handling
from gossamer.transport.base import MILLISECOND, SECOND, Env, Timer
from gossamer.transport.identity import NodeId
from gossamer.transport.runtime.deadlines import Limit, timeout_of

CLEAN_UP_NS = 60 * SECOND  # guess: longer than closing a connection or rolling back a transaction takes
# For this long, handlers begin without a turn of the loop. A peer is suspected 300 ms after an unanswered probe.
SLICE_NS = 40 * MILLISECOND
_NOT_FOLLOWED = nullcontext()

log = logging.getLogger("gossamer")


class HandlerTask:
    """A task that runs handlers, one at a time."""

    __slots__ = (
        "_env",
        "clean_up_timer",
        "is_queued",
        "is_stopping_node",
        "limit",
        "outlasts_caller",
        "spawned",
        "task",
    )

    spawned: Timer  # cancels the task outright, unless its handler is stopping the node (``Env.release``)
    task: asyncio.Task[Any]  # from its first step on

    def __init__(self, env: Env) -> None:
        self._env = env
        self.limit: Limit | None = None  # of the handler, while one runs
        self.clean_up_timer: Timer | None = None  # set from ``cancel`` until that handler has ended
        self.is_queued = False  # its message waits for a slot of a handler
        self.outlasts_caller = False  # its message has got such a slot, and continues if the sender gives up
        self.is_stopping_node = False  # its handler has called ``stop``, which must not wait for it

    def cancel(self) -> None:
        """Cancel the task, without interrupting a handler that was cancelled before."""
        if self.limit is None:
            self.spawned.cancel()
            return
        if self.clean_up_timer is not None:
            return
        if not self.limit.expired():
            cancellations = self.task.cancelling()
            self.spawned.cancel()
            if self.task.cancelling() == cancellations:
                return  # the handler is stopping the node, and continues
            self.limit.reschedule(None)
        self.clean_up_timer = self._env.call_at(self._env.mono() + CLEAN_UP_NS, self.cancel_again)

    def cancel_again(self) -> None:
        log.warning("a handler that was cancelled has not ended in time, and is cancelled again")
        self.spawned.cancel()


class TaskWork:
    """The handlers and threads that work on the requests of durable tasks, whose undos have to wait for them."""

    def __init__(self) -> None:
        self._running: dict[asyncio.Future[Any], str] = {}
        # Encloses each handler that another node calls for a task: see ``core/handler_ends.py``.
        self.follow: Callable[[str], AbstractContextManager[None]] = lambda task_id: _NOT_FOLLOWED

    def add(self, task_id: str, ended: asyncio.Future[Any]) -> None:
        """Count work for that task until ``ended``. The id is "" for a request that no task follows."""
        if task_id and ended not in self._running:
            self._running[ended] = task_id
            ended.add_done_callback(self._running.pop)

    async def wait(self, task_id: str) -> None:
        """Return when the work that runs for the task now has ended."""
        if running := [ended for ended, served in self._running.items() if served == task_id]:
            await asyncio.wait(running)


class HandlerTasks:
    """The tasks in which one node runs its handlers of messages, requests and streams.

    Each task has its own context variables: a copy of its local caller's, or else of those with which the node started.
    """

    def __init__(self, env: Env, me: NodeId, on_progress: Callable[[], None]) -> None:
        self.on_progress = on_progress  # wakes a stop that waits for handlers to begin or end
        self._env = env
        self._me = me
        self._timeout = timeout_of(env)
        # Handlers rely on asyncio: a task copies the current context, and tasks start in order. The simulator's
        # ``spawn`` does neither, so it has a second method.
        self._spawn = getattr(env, "spawn_handler", env.spawn)
        self._node_variables = copy_context()
        self._started: dict[asyncio.Task[Any] | None, HandlerTask] = {}
        self.task_work = TaskWork()

    def spawn(
        self,
        work: Callable[[], Awaitable[None]],
        name: str,
        sender: NodeId | None = None,
        variables: Context | None = None,
    ) -> HandlerTask:
        """Start a task for ``work()``, which may call ``run``.

        Pass ``sender`` while its message is being delivered. Later, pass the ``variables`` of a local caller instead.
        """
        handler_task = HandlerTask(self._env)
        coroutine = self._work(handler_task, work)
        if variables is not None:
            handler_task.spawned = variables.run(self._spawn, coroutine, name)
        elif sender == self._me:  # the loopback delivers in the context of the caller
            handler_task.spawned = self._spawn(coroutine, name)
        else:
            handler_task.spawned = self._node_variables.run(self._spawn, coroutine, name)
        return handler_task

    def current(self) -> HandlerTask:
        return self._started[asyncio.current_task()]

    def extend(self, until: float) -> None:
        """Move the time limit of the running handler to that loop time, unless it was cancelled."""
        current = self.current()
        if current.limit is not None and not current.limit.expired() and current.clean_up_timer is None:
            current.limit.reschedule(until)

    def variables_of(self, sender: NodeId) -> Context | None:
        """Return the context of the caller whose message is being delivered, if that caller is local."""
        return copy_context() if sender == self._me else None

    def on_stop_called(self) -> None:
        """Mark the handler from which the current code stops the node, if there is one."""
        if (handler_task := self._started.get(at_work.get())) is not None:
            handler_task.is_stopping_node = True

    async def _work(self, handler_task: HandlerTask, work: Callable[[], Awaitable[None]]) -> None:
        task = asyncio.current_task()
        assert task is not None
        handler_task.task = task
        self._started[task] = handler_task
        try:
            await work()
        finally:
            del self._started[task]

    async def run(self, call: Callable[[Any], Any], received: Message[Any] | Request[Any], limit_s: float) -> Any:
        """Return ``call(received)``, awaited if it is async. Raises what it raises, ``OutOfTime`` and
        ``CancelledInside``.

        What it sends continues the trace of ``received``, and a body that was streamed to it is closed afterwards.
        """
        current = self._started[asyncio.current_task()]
        token = handling.set(received)
        at_work.set(current.task)
        task_id = received.context.task
        self.task_work.add(task_id, current.task)
        # A local caller follows the work of its handlers itself, through the variables that they inherit.
        following = self.task_work.follow(task_id) if task_id and received.sender != self._me else _NOT_FOLLOWED
        has_own_timeout = False
        try:
            async with self._timeout(None if limit_s == inf else limit_s) as current.limit:
                try:
                    with following:
                        result = call(received)
                        return await result if inspect.isawaitable(result) else result
                except TimeoutError:
                    has_own_timeout = True  # an ordinary error of the handler, and not the end of ``limit_s``
                    raise
                finally:
                    current.limit = None
        except TimeoutError:
            if has_own_timeout:
                raise
            if current.clean_up_timer is not None:
                # The task was to be cancelled during the clean-up, and must not continue with a further handler.
                current.spawned.cancel()
                await asyncio.sleep(0)
            raise OutOfTime(limit_s) from None
        except asyncio.CancelledError:
            if not current.task.cancelling():
                raise CancelledInside("a task that the handler awaited was cancelled") from None
            raise
        finally:
            if current.clean_up_timer is not None:
                current.clean_up_timer.cancel()
                current.clean_up_timer = None
            try:
                handling.reset(token)
            except ValueError:
                pass  # the garbage collector closes this coroutine, in another context
            if isinstance(received.body, AsyncGenerator):
                with suppress(RuntimeError):  # a task that the handler left behind still reads; the caller ends that
                    await received.body.aclose()

    async def wait_for_clean_ups(self, timeout_s: float) -> None:
        """Wait until the cancelled handlers have ended. Cancel those again that take longer than ``timeout_s``."""
        stopping_handler = at_work.get()  # it may stop the node in its clean-up, and cannot wait for itself
        cancelled = [
            handler_task
            for handler_task in self._started.values()
            if handler_task.clean_up_timer is not None and handler_task.task is not stopping_handler
        ]
        if not cancelled:
            return
        await asyncio.wait([handler_task.task for handler_task in cancelled], timeout=timeout_s)
        for handler_task in cancelled:
            if handler_task.clean_up_timer is not None:
                handler_task.clean_up_timer.cancel()
                handler_task.clean_up_timer = None
                handler_task.cancel_again()


def has_set_variables(before: Context) -> bool:
    """Whether a handler has changed the current context, of which ``before`` is an earlier copy."""
    for variable, value in copy_context().items():
        is_same = variable in before and before[variable] is value
        if not is_same and variable not in (handling, at_work):
            return True
    return False
