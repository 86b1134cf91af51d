"""Intercepts the asyncio timers that a task's function starts, and detects when the function is idle.

A scope is one run of a function: an attempt of the task outside of steps, or one try of a step.

A loop of its own would show all that, but the function could then use no connection, lock or future of the program. So
it stays on the program's loop, whose public methods are wrapped. A wrapper passes each call on unchanged, unless the
context of the callback has an observer. That works alike on asyncio's loop, uvloop and the simulator.
"""

import asyncio
import sys
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context, copy_context
from functools import partial
from itertools import count
from math import inf, isfinite
from typing import Any, Protocol

from gossamer.mesh.base.own_code import is_own_code
from gossamer.mesh.core.executor_jobs import report_jobs
from gossamer.mesh.extensions.tasks.execution.pace import FunctionClock, TimerStart
from gossamer.transport.tasks import OBSERVER, unobserved_context

ATTRIBUTE = "_gossamer_hooks"
BUSY_TURNS_MAX = 128  # after these a function counts as idle, since one that polls with ``sleep(0)`` never is
SWEEP_MIN = 16  # cancelled timers are removed when there are this many timers, and twice as many as the last time


class Observer(Protocol):
    """Receives the intercepted loop calls of the code in whose context it is set as ``OBSERVER``."""

    def on_timer(
        self, when: float, delay: float, callback: Callable[..., object], arguments: Any, context: Context | None
    ) -> asyncio.TimerHandle | None:
        """Start the timer, or return None to leave that to the loop."""

    def on_task(self, branch: asyncio.Task[Any]) -> None:
        """Note that an asyncio task was created."""

    def on_callback(self) -> None:
        """Note that a callback has become ready."""


class LoopHooks:
    """The wrappers of one loop. They are set as its attributes, which every subclass of ``AbstractEventLoop`` takes."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._loop_call_at = loop.call_at
        self._loop_call_later = loop.call_later
        self._loop_call_soon = loop.call_soon
        self._loop_create_task = loop.create_task
        self._watchers = 0
        self._set = partial(setattr, loop)
        self._set(ATTRIBUTE, self)
        self._set("call_at", self._call_at)
        self._set("call_later", self._call_later)
        self._set("create_task", self._create_task)
        report_jobs(loop)

    @classmethod
    def of(cls, loop: asyncio.AbstractEventLoop) -> LoopHooks:
        """Return the hooks of ``loop``. They are installed when it runs its first task."""
        return vars(loop).get(ATTRIBUTE) or cls(loop)

    def watch_callbacks(self) -> None:
        """Report callbacks until ``unwatch_callbacks``. They are too frequent to be wrapped all the time."""
        if not self._watchers:
            self._loop_call_soon = self._loop.call_soon
            self._set("call_soon", self._call_soon)
        self._watchers += 1

    def unwatch_callbacks(self) -> None:
        self._watchers -= 1
        if not self._watchers:
            self._set("call_soon", self._loop_call_soon)

    def _call_soon(self, callback: Callable[..., object], *args: Any, context: Context | None = None) -> asyncio.Handle:
        observer = _observer_in(context)
        if observer is not None:
            observer.on_callback()
        return self._loop_call_soon(callback, *args, context=context)

    def _call_at(
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        observer = _observer_in(context)
        handle = observer and observer.on_timer(when, when - self._loop.time(), callback, args, context)
        return handle or self._loop_call_at(when, callback, *args, context=context)

    def _call_later(
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        observer = _observer_in(context)
        handle = observer and observer.on_timer(self._loop.time() + delay, delay, callback, args, context)
        return handle or self._loop_call_later(delay, callback, *args, context=context)

    def _create_task(self, coro: Coroutine[Any, Any, Any], **options: Any) -> asyncio.Task[Any]:
        task = self._loop_create_task(coro, **options)
        observer = _observer_in(options.get("context"))
        if observer is not None:
            observer.on_task(task)
        return task


def _observer_in(context: Context | None) -> Observer | None:
    observer: Observer | None = OBSERVER.get() if context is None else context.get(OBSERVER)
    return observer


class Scheduler:
    """Follows all scopes of one attempt. It is also the observer of their calls of the context."""

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.hooks = LoopHooks.of(self.loop)
        self._context = unobserved_context()
        self._waiting: deque[Callable[[], object]] = deque()
        self._is_probing = False
        self._is_active = False  # a callback has become ready since the probe was scheduled
        self._busy_turns = 0

    def on_timer(self, *_: Any) -> None:
        """Leave the timer to the loop: inside a call of the context it is the engine's."""

    def on_task(self, branch: asyncio.Task[Any]) -> None:
        """Ignore it, for the same reason."""

    def on_callback(self) -> None:
        self._is_active = True

    def when_idle(self, callback: Callable[[], object]) -> None:
        """Call ``callback`` when the function has reacted to all that has happened so far."""
        self._waiting.append(callback)
        if not self._is_probing:
            self._is_probing = True
            self.hooks.watch_callbacks()
            self._start_probe()

    async def idle(self) -> None:
        """Wait until the function has reacted to all that has happened so far."""
        is_idle = asyncio.Event()
        self.when_idle(is_idle.set)
        await is_idle.wait()

    def _start_probe(self) -> None:
        # A timer runs after all callbacks that are ready. If these make no further one ready, the function is idle.
        self._is_active = False
        self.loop.call_later(0, self._probe, context=self._context)

    def _probe(self) -> None:
        self._busy_turns += 1
        try:
            if self._busy_turns >= BUSY_TURNS_MAX or not self._is_active:
                self._busy_turns = 0
                # Only one is called, since it may wake the function.
                self._waiting.popleft()()
        finally:
            if self._waiting:
                self._start_probe()
            else:
                self._is_probing = False
                self.hooks.unwatch_callbacks()


class TimerListener(Protocol):
    """Records and replays the timers of a scope."""

    def on_timer_started(self) -> None: ...

    def on_timer_fired(self, timer: Timer) -> None: ...


class Timer:
    """A pending timer of a function. ``branch`` has started it, and ``when`` is the loop time at which it is due."""

    __slots__ = ("branch", "callback", "context", "handle", "is_cleanup", "order", "run", "start", "when")

    branch: asyncio.Task[Any] | None
    callback: Callable[..., object]
    context: Context
    handle: asyncio.TimerHandle
    is_cleanup: bool  # its branch was handling an exception
    order: tuple[int, int]
    run: Callable[[], object]
    start: TimerStart
    when: float


class Scope:
    """Observes one run of the function of ``step``, or of the task if that is "".

    That of a step gets a ``listener`` with its first call of the context. Until then nothing depends on its order.
    """

    def __init__(self, scheduler: Scheduler, step: str, listener: TimerListener | None = None) -> None:
        self.scheduler = scheduler
        self.step = step
        self.clock = FunctionClock(scheduler.loop.time())
        self.listener = listener
        self.branches: dict[asyncio.Task[Any], int] = {}  # its running asyncio tasks, numbered as they were created
        self.handlers: set[asyncio.Task[Any]] = set()  # those that were begun to handle an error, as by ``gather``
        self._timers: list[Timer] = []  # by their ``order``, with some that were cancelled
        self._numbers = count()
        self._branch_numbers = count()
        self._sweep_at = SWEEP_MIN
        self._is_closed = False

    def close(self) -> None:
        """Let asyncio tasks that outlive the function continue unobserved, without keeping the attempt in memory."""
        self._is_closed = True
        self.listener = None
        self._timers.clear()

    def on_callback(self) -> None:
        if self.listener is not None:
            self.scheduler.on_callback()

    def on_task(self, branch: asyncio.Task[Any]) -> None:
        if self._is_closed:
            return
        self.branches[branch] = next(self._branch_numbers)
        branch.add_done_callback(self.branches.pop)
        if sys.exception() is not None or asyncio.current_task(self.scheduler.loop) in self.handlers:
            self.handlers.add(branch)
            branch.add_done_callback(self.handlers.discard)

    def on_timer(
        self, when: float, delay: float, callback: Callable[..., object], arguments: Any, context: Context | None
    ) -> asyncio.TimerHandle | None:
        # The node starts timers of its own when the function uses it, and so does this method.
        is_internal = is_own_code(getattr(callback, "__module__", None))
        if is_internal or self._is_closed or not isfinite(delay * 1000):
            return None
        loop = self.scheduler.loop
        timer = Timer()
        timer.when = when
        timer.callback = callback
        timer.start = self.clock.start_timer(when - delay, delay)
        timer.order = (timer.start.due_ms, next(self._numbers))
        timer.branch = asyncio.current_task(loop)
        timer.is_cleanup = sys.exception() is not None
        timer.context = copy_context() if context is None else context
        timer.run = lambda: callback(*arguments)
        timer.handle = loop.call_at(when, self._fire, timer, context=timer.context)
        if len(self._timers) >= self._sweep_at:
            self._timers = list(self.timers())
            self._sweep_at = max(SWEEP_MIN, 2 * len(self._timers))
        insort(self._timers, timer, key=_order_of)
        if self.listener is not None:
            self.listener.on_timer_started()
        return timer.handle

    def timers(self) -> Iterator[Timer]:
        """Yield the pending timers, in the order in which they are due by the function's clock."""
        return (timer for timer in self._timers if not timer.handle.cancelled())

    def next_timer(self) -> float:
        """Return the loop time at which the next timer fires by itself, or ``inf`` without one."""
        return min((timer.when for timer in self.timers()), default=inf)

    def fire_early(self, timer: Timer) -> None:
        """Run the callback of ``timer`` now."""
        timer.handle.cancel()
        owner: Any = getattr(timer.callback, "__self__", None)
        if type(owner).__module__.startswith("anyio.") and hasattr(owner, "deadline"):
            # A cancel scope compares its deadline with the clock, and would start its timer again.
            timer.run = lambda: setattr(owner, "deadline", self.scheduler.loop.time())
        timer.context.run(self._fire, timer)

    def _fire(self, timer: Timer) -> None:
        if not self._is_closed:
            del self._timers[bisect_left(self._timers, timer.order, key=_order_of)]
        if self.listener is not None:
            self.listener.on_timer_fired(timer)
        # The handle refers to the timer, and only the garbage collector would free that cycle.
        del timer.handle
        timer.run()


def _order_of(timer: Timer) -> tuple[int, int]:
    return timer.order
