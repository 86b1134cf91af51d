"""The event loop of a simulated world: virtual time, and an order of callbacks that follows the seed.

asyncio's own ``Task``, ``Future``, ``Queue``, ``TaskGroup`` and ``timeout`` run on it unchanged. It runs two kinds of
callbacks:

- Occurrences are the events of the simulation: a packet arrives, a node's timer fires, a disk write completes. They
  run one at a time, ordered by time and then by a tie-breaker from their ``Source``. Those scheduled with ``soon`` come
  first, in the order of the calls.
- Handles are asyncio's callbacks. Plain ones run in the order of registration, which asyncio documents. Steps of
  tasks are picked at random, since asyncio promises no order for them. A task that yields with ``sleep(0)`` continues
  after everything that was ready by then.

All ready handles run before the next occurrence. So the order of occurrences does not depend on how many steps a
Python version needs for something like ``wait_for``.
"""

import asyncio
import contextvars
import gc
import sys
import threading
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial
from heapq import heappop
from random import Random
from typing import Any

from gossamer.sim.base.errors import Deadlock, Livelock, NotSimulated
from gossamer.sim.base.occurrence import OWNER, Occurrence, Owner
from gossamer.sim.base.seed import Source
from gossamer.sim.base.task import SimFuture, SimTask
from gossamer.sim.loop.border import IsolatedLoop
from gossamer.sim.loop.calendar import Calendar
from gossamer.sim.loop.task_list import TaskList

STEPS_PER_INSTANT_MAX = 200_000  # more steps at one virtual time count as a livelock
# Garbage is collected at fixed steps, so that finalizers run at the same points in every run.
STEPS_PER_COLLECTION = 500_000
STEPS_PER_MACHINE = 30_000  # a large world collects less often: with 1,000 machines, one collection takes 6 s
STEPS_PER_GC_CHECK = 50_000  # between two checks whether a collection is due
FOR_EVER = 1 << 100  # ns
NEVER_S = 1e22  # later than ``FOR_EVER``, so a timer for this time never fires
THREAD_S = 0.001  # the delay of ``run_in_executor``
# Cancelled timers stay in the calendar until a sweep. A sweep follows after as many cancellations as the previous one
# left entries, and at least this number. So its cost per cancellation is constant.
COMPACT_MIN = 256


class SimLoop(IsolatedLoop):
    """The event loop of a world, in virtual time. ``picks`` chooses among ready tasks; ``None`` runs them in order.

    Internal: ``calendar``, ``timers``, ``tasks``, ``machines``, ``graveyard``, ``skipped``, ``has_ready``, ``thread``,
    ``add_timer``, ``on_wait``, ``on_send``, ``on_call``, ``next_number``, ``outside``.
    """

    __slots__ = (
        "_instant_began",
        "_next_gc_check",
        "calendar",
        "now",
        "steps",
    )  # faster than a dict of over 30 entries

    _ready: deque[asyncio.Handle]
    _thread_id: int | None
    _check_closed: Callable[[], None]
    _check_running: Callable[[], None]

    def __init__(self, picks: Random | None = None) -> None:
        super().__init__()
        self.set_debug(False)
        self.now = 0  # ns
        self.skipped = 0  # ns of ``now`` that were skipped as idle
        self.steps = 0  # callbacks run so far
        self.failures: list[tuple[Owner | None, str, BaseException | None]] = []  # the first one ends the run
        self._picks = picks
        self._steppable: list[asyncio.Handle] = []  # ready steps of tasks, in no order; ``_ready`` is ordered
        self.calendar = Calendar()
        self._soon: deque[Occurrence] = deque()
        self._until_sweep = COMPACT_MIN  # cancellations until the next sweep of the calendar
        self._numbers = 0  # the last number given to a task or future
        self._instant_began = 0  # ``steps`` when time last moved on
        self.tasks = TaskList()
        self.machines = 0  # the number of machines, which sets the interval of garbage collection
        self._collected = 0  # ``steps`` at the last garbage collection
        self._next_gc_check = STEPS_PER_GC_CHECK
        self.graveyard: list[object] = []  # objects of dead processes; freeing them would run ``finally`` blocks
        self._handlers: dict[Owner | None, Callable[[Any, dict[str, Any]], object] | None] = {}  # for exceptions
        self.thread = threading.get_ident()  # the one thread that is simulated now; others see the real world
        self._drives = 0  # calls of ``drive`` so far
        # The three hooks below let ``sim/chaos/awaits.py`` inject a fault at a chosen line of the app.
        # Called before a handle runs (True: a wait is over) and after it (False). A thread that wakes has no handle.
        self.on_wait: Callable[[Owner | None, asyncio.Handle | None, bool], None] | None = None
        self.on_send: Callable[[Any], None] | None = None  # called with the flow before a program writes to a socket
        # Called before (False) and after (True) a call that changes a file, with its name and whether it may pause.
        self.on_call: Callable[[Owner, str, bool, bool], None] | None = None

    # -- time ------------------------------------------------------------------------------------------------------

    def time(self) -> float:
        return self.now / 1e9

    def at(
        self,
        when: int,
        callback: Callable[[], object],
        source: Source,
        owner: Owner | None = None,
        context: contextvars.Context | None = None,
    ) -> Occurrence:
        """Schedule ``callback`` for ``when``, or for now if that has passed. ``source`` breaks ties."""
        occurrence = Occurrence(callback, owner, context)
        self.calendar.add(when if when > self.now else self.now, source.tie(), occurrence)
        return occurrence

    def soon(
        self, callback: Callable[[], object], owner: Owner | None = None, context: contextvars.Context | None = None
    ) -> Occurrence:
        """Schedule ``callback`` for now: after ready handles and earlier calls of this, and before any timer."""
        occurrence = Occurrence(callback, owner, context)
        self._soon.append(occurrence)
        return occurrence

    def call_later[*Ts](
        self, delay: float, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        # Any positive delay lets time pass, or a loop that sleeps until a deadline would never reach it.
        delay_ns = max(1, round(min(delay, NEVER_S) * 1e9)) if delay > 0 else 0
        return self._call_at_ns(self.now + delay_ns, callback, args, context)

    def call_at[*Ts](
        self, when: float, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> asyncio.TimerHandle:
        exact = round(min(max(when, 0.0), NEVER_S) * 1e9)
        if exact / 1e9 < when:  # if rounding made the timer fire early, its caller would set it again
            exact += 1
        return self._call_at_ns(max(exact, self.now), callback, args, context)

    def _call_at_ns(
        self, when: int, callback: Callable[..., object], args: Any, context: contextvars.Context | None
    ) -> asyncio.TimerHandle:
        self._check_closed()
        timer = asyncio.TimerHandle(when / 1e9, callback, args, self, context)
        self.add_timer(when, timer)
        return timer

    def add_timer(self, when: int, timer: asyncio.TimerHandle) -> None:
        """Hand ``timer`` to its loop at the world's time ``when``."""
        timer._scheduled = True  # type: ignore[attr-defined]  # as asyncio's own ``call_at`` does
        # The ties of occurrences have 64 bits, so this comes after all occurrences of the same instant.
        tie = 1 << 64 if self._picks is None else (1 << 64) + self._picks.getrandbits(32)
        self.calendar.add(max(when, self.now), tie, timer)

    @property
    def has_ready(self) -> bool:
        """Whether something will run before time moves on, apart from the calendar."""
        return bool(self._ready or self._steppable or self._soon)

    def timers(self) -> list[asyncio.TimerHandle]:
        """The timers that are not due yet, and some that were cancelled."""
        return [timer for *_, timer in self.calendar if isinstance(timer, asyncio.TimerHandle)]

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        self._until_sweep -= 1
        if not self._until_sweep:
            self.calendar.sweep()
            self._until_sweep = max(COMPACT_MIN, len(self.calendar))

    # -- handles ---------------------------------------------------------------------------------------------------

    def call_soon_threadsafe[*Ts](
        self, callback: Callable[[*Ts], object], *args: *Ts, context: contextvars.Context | None = None
    ) -> asyncio.Handle:
        if threading.get_ident() != self.thread:
            raise NotSimulated("call_soon_threadsafe from a real thread: start the thread in a simulated program")
        return self.call_soon(callback, *args, context=context)

    @contextmanager
    def in_order(self) -> Iterator[None]:
        """Let the tasks that are created in such blocks take their first steps in order, like plain callbacks."""
        picks = self._picks
        self._picks = None
        try:
            yield
        finally:
            self._picks = picks

    def _enqueue(self, handle: asyncio.Handle) -> None:
        """Make ``handle`` ready. Steps of tasks go to ``_steppable``, from which the seed picks one at a time."""
        task = getattr(handle._callback, "__self__", None)  # type: ignore[attr-defined]
        if self._picks is None or not isinstance(task, asyncio.Task):
            self._ready.append(handle)
        elif handle._args or not getattr(task.get_coro(), "cr_suspended", False):
            self._steppable.append(handle)  # the task starts, or a future has woken it
        else:
            # The task has called ``sleep(0)``. Programs rely on all other ready tasks running before it continues.
            self._picks.shuffle(self._steppable)
            self._ready.extend(self._steppable)
            self._steppable.clear()
            self._ready.append(handle)

    def run_in_executor[*Ts, T](self, executor: object, work: Callable[[*Ts], T], *args: *Ts) -> asyncio.Future[T]:
        """Run the work on this loop after a short delay, since a loop outside of a ``World`` has no threads."""

        async def later() -> T:
            await asyncio.sleep(THREAD_S)
            return work(*args)

        return self.create_task(later())

    def next_number(self) -> int:
        """Return the number for a task or future that another loop of this world creates."""
        self._numbers += 1
        return self._numbers

    def create_future(self) -> asyncio.Future[Any]:
        self._numbers += 1
        future: SimFuture[Any] = SimFuture(loop=self)
        future.number = self._numbers
        return future

    def create_task[T](
        self,
        coro: Coroutine[Any, Any, T],
        *,
        name: object = None,
        context: contextvars.Context | None = None,
        **options: Any,
    ) -> asyncio.Task[T]:
        """Create a task. Its default name has its number in this world, so that it is the same in each run."""
        if self.is_closed():
            coro.close()  # clean-up code may start a task, and Python would warn that it was never awaited
        self._check_closed()
        if context is not None and OWNER not in context and (owner := OWNER.get()) is not None:
            context.run(OWNER.set, owner)  # else a task with a new context would outlive its process
        self._numbers += 1
        task: SimTask[T] = SimTask(
            coro,
            number=self._numbers,
            owner=OWNER.get() if context is None else context.get(OWNER),
            loop=self,
            name=f"task-{self._numbers}" if name is None else str(name),
            context=context,
            **options,
        )
        self.tasks.add(task)
        return task

    def _step(self) -> None:
        """Run one of the ready handles."""
        steppable = self._steppable
        ready = self._ready
        if steppable:
            assert self._picks is not None
            # Each task is one choice. The ordered queue counts as one more, since only its first handle may run.
            choices = len(steppable) + (1 if ready else 0)
            index = int(self._picks.random() * choices) if choices > 1 else 0
            if index < len(steppable):
                handle = steppable[index]
                steppable[index] = steppable[-1]
                steppable.pop()
                self._run_handle(handle)
                return
        self._run_handle(ready.popleft())

    def _run_handle(self, handle: asyncio.Handle) -> None:
        if handle.cancelled():
            return
        self.steps += 1
        owner = handle._context.get(OWNER)  # type: ignore[attr-defined]
        if self.on_wait is not None:
            self.on_wait(owner, handle, True)
        if owner is None or owner.running:
            try:
                if owner is None or owner.callback_globals is None:
                    handle._run()
                else:
                    owner.callback_globals.call(handle._run)
            except SystemExit as error:
                if owner is None:
                    raise
                self.failures.append((owner, "by sys.exit", error))
            if self.tasks.tolerance is not None:
                self.tasks.note_end(handle, self.now)
            if self.on_wait is not None:
                self.on_wait(owner, handle, False)
        else:
            self._withhold(owner, handle)

    def _withhold(self, owner: Owner, what: Occurrence | asyncio.Handle) -> None:
        """Keep a callback that may not run now: until its owner resumes, or for good if the owner is dead."""
        if owner.alive:
            assert owner.held is not None
            owner.held.append(what)
        else:
            self.graveyard.append(what)

    def _fire_timer(self, when: int, timer: asyncio.TimerHandle) -> None:
        """Advance to the time of an asyncio timer, and make it ready on the loop that has set it."""
        if timer.cancelled():
            return
        if when > self.now:
            self.now = when
            self._instant_began = self.steps
        timer._scheduled = False  # type: ignore[attr-defined]
        timer._loop._timer_due(timer)  # type: ignore[attr-defined]

    _timer_due = _enqueue

    def happen(
        self,
        owner: Owner | None,
        context: contextvars.Context | None,
        callback: Callable[..., object],
        args: tuple[Any, ...] = (),
    ) -> None:
        """Call ``callback`` at once, later if its owner is paused, or never if that is dead. An error ends the run."""
        self.steps += 1
        if owner is not None and not owner.running:
            self._withhold(owner, Occurrence(partial(callback, *args), owner, context))
            return
        try:
            if owner is not None and owner.callback_globals is not None:
                owner.callback_globals.call(callback if context is None else partial(context.run, callback), *args)
            elif context is None:
                callback(*args)
            else:
                context.run(callback, *args)
        except KeyboardInterrupt:
            raise
        except BaseException as error:  # noqa: BLE001 - recorded with its owner, and raised to the test
            self._record_failure(owner, callback, error)

    def _record_failure(self, owner: Owner | None, callback: Callable[..., object], error: BaseException) -> None:
        self.failures.append((owner, f"in {getattr(callback, '__qualname__', callback)}", error))

    def keep_errors(self, owner: Owner, loop: Any) -> None:
        """Record the errors that ``owner`` has ignored on ``loop``, so that they fail the run although it ends now."""
        self.tasks.keep_errors(owner, [*(owner.held or ()), *loop._ready, *self._steppable])

    def resume(self, held: list[Any]) -> None:
        """Schedule the callbacks that were held during a pause, in the order in which they became due."""
        for callback in held:
            if isinstance(callback, Occurrence):
                self.calendar.add(self.now, 0, callback)
            else:
                self._enqueue(callback)

    def let(self, kept: Occurrence | asyncio.Handle) -> None:
        """Run one held callback at once."""
        if not isinstance(kept, Occurrence):
            self._run_handle(kept)
        elif (callback := kept.callback) is not None:
            kept.callback = None
            self.happen(kept.owner, kept.context, callback)

    # -- running ---------------------------------------------------------------------------------------------------

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make this the running loop for the block, and disable automatic garbage collection meanwhile."""
        self._check_closed()
        if events._get_running_loop() is not None:
            raise RuntimeError(
                "only a plain `def` can advance time: inside `async def`, replace world.run_for(seconds) with `await "
                "asyncio.sleep(seconds)`, and world.run(…) with `await`"
            )
        collecting = gc.isenabled()
        hooks = sys.get_asyncgen_hooks()
        gc.disable()
        self._thread_id = threading.get_ident()
        sys.set_asyncgen_hooks(firstiter=self._asyncgen_firstiter_hook, finalizer=self._asyncgen_finalizer_hook)  # type: ignore[attr-defined]
        events._set_running_loop(self)
        try:
            yield
        finally:
            events._set_running_loop(None)
            self._thread_id = None
            sys.set_asyncgen_hooks(*hooks)
            if collecting:
                gc.enable()

    @contextmanager
    def outside(self) -> Iterator[None]:
        """Run the block in the real world."""
        thread = self.thread
        self.thread = 0  # no thread has this id, so the replaced functions call their originals
        try:
            yield
        finally:
            self.thread = thread

    def drive(self, until: int | None, done: Callable[[], bool] | None = None) -> bool:
        """Run up to and including ``until``, or until ``done()`` (asked after every step) or the first failure.

        Returns true if ``done()`` became true. Otherwise the time is exactly ``until`` afterwards, unless there was a
        failure. Call it inside ``entered``.
        """
        horizon = FOR_EVER if until is None else until
        failures = self.failures
        ready = self._ready
        steppable = self._steppable
        soon = self._soon
        heap = self.calendar.near
        turn = self.calendar.turn
        # If a callback blocks, ``Scheduler.drive`` makes a new call. This one must then end when the callback returns.
        self._drives += 1
        this_drive = self._drives
        while not failures and self._drives == this_drive:
            if done is not None and done():
                return True
            if ready or steppable:
                self._step()
            else:
                # Run the next occurrence. This is inlined, since it is the simulator's hottest path.
                if soon:
                    occurrence = soon.popleft()
                    callback = occurrence.callback
                    if callback is None:
                        continue
                elif (heap or turn(horizon)) and heap[0][0] <= horizon:
                    when, _, _, entry = heappop(heap)
                    if entry.__class__ is not Occurrence:
                        self._fire_timer(when, entry)  # type: ignore[arg-type]
                        continue
                    occurrence = entry
                    callback = occurrence.callback
                    if callback is None:
                        continue
                    if when > self.now:
                        self.now = when
                        self._instant_began = self.steps
                else:
                    if until is None:
                        raise Deadlock("deadlock: the wait cannot end, because no events or timers are left")
                    if until > self.now:
                        self.now = until
                        self._instant_began = self.steps
                    return False
                self.steps += 1
                owner = occurrence.owner
                context = occurrence.context
                if owner is not None and not owner.running:
                    self._withhold(owner, occurrence)
                    continue
                occurrence.callback = None
                try:
                    if owner is not None and owner.callback_globals is not None:
                        owner.callback_globals.call(callback if context is None else partial(context.run, callback))
                    elif context is None:
                        callback()
                    else:
                        context.run(callback)
                except KeyboardInterrupt:
                    raise
                except BaseException as error:  # noqa: BLE001 - as in ``happen``
                    self._record_failure(owner, callback, error)
            if self.steps - self._instant_began > STEPS_PER_INSTANT_MAX:
                raise Livelock(f"{STEPS_PER_INSTANT_MAX} steps at {self.time():.9f} s without time advancing")
            if self.steps >= self._next_gc_check:
                self._collect_garbage_if_due()
        return False

    def _collect_garbage_if_due(self) -> None:
        self._next_gc_check = self.steps + STEPS_PER_GC_CHECK
        if self.steps - self._collected >= max(STEPS_PER_COLLECTION, STEPS_PER_MACHINE * self.machines):
            gc.collect()
            self._collected = self.steps

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the run for an unhandled error, unless its process is dead or has set an exception handler."""
        task = context.get("task") or context.get("future")
        handle = context.get("handle")
        owner = getattr(task, "owner", None)
        if owner is None and handle is not None:
            owner = handle._context.get(OWNER)
        if owner is None:
            owner = OWNER.get()
        if owner is not None and not owner.alive:
            return
        if (handler := self._handlers.get(owner)) is not None:
            try:
                handler(self, context)
            except KeyboardInterrupt, SystemExit:
                raise
            except BaseException as error:  # noqa: BLE001 - recorded with its owner, and raised to the test
                self.failures.append((owner, "in its exception handler", error))
            return
        text = str(context.get("message", ""))
        if not self.tasks.excuse(owner, text, context.get("exception")):
            self.failures.append((owner, text, context.get("exception")))

    def set_exception_handler(self, handler: Callable[[Any, dict[str, Any]], object] | None) -> None:
        """Set the handler for the calling process only, since other machines share this loop."""
        self._handlers[OWNER.get()] = handler

    def close(self) -> None:
        """Discard all pending callbacks and tasks, without warnings. Further calls do nothing."""
        if self.is_closed():
            return
        super().close()
        self._steppable.clear()
        self._soon.clear()
        self.calendar.clear()
        self.tasks.close()
        self.graveyard.clear()
