"""An attempt: one call of a task's function. Its operations begin in it, and end with it.

An *operation* is one call of the context, such as a step or a sleep. A *branch* is an asyncio task that makes such a
call. An operation with a name passes through these methods of ``RunningAttempt``:

1. ``admit`` and ``check`` refuse it if the attempt is ending, and ``operation`` opens it.
2. ``outcome`` finds its outcome in the journal, or waits for a ``safe_point`` and performs it.
3. ``deliver`` waits until the function may see that outcome, which must be in the same order in every run.
4. ``recorded`` encloses the last two, and records the cancel if the function cancels the call.

The engine ends an attempt early with ``interrupt``. ``Phase`` lists what the function may do before and after, and
``cleanup`` decides about the steps in its ``finally`` and ``except`` blocks.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar, Token, copy_context
from dataclasses import dataclass
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from msgspec import Raw

from mesh.core import function_threads as threads
from mesh.extensions.agents.fingerprints import Fingerprint
from mesh.extensions.agents.waiting import CURRENT_TRY, HOLDER
from mesh.extensions.tasks.execution.attempt_parts import AttemptCalls, AttemptEnd, Phase, StateRecorder
from mesh.extensions.tasks.execution.call_order import CallOrder
from mesh.extensions.tasks.execution.cleanup import BEGAN_AFTER, CLEANUP_S, WITH_CLEANUP, Cleanup
from mesh.extensions.tasks.execution.ownership import Ownership
from mesh.extensions.tasks.execution.pace import SAME_MS
from mesh.extensions.tasks.execution.replay import STEP_CHARS_MAX, Activity, Interruption, Operation
from mesh.extensions.tasks.execution.scheduler import Scheduler, Scope, Timer
from mesh.extensions.tasks.execution.time_limits import TimeLimits
from mesh.extensions.tasks.journal import failures
from mesh.extensions.tasks.journal.entries import (
    TIMER,
    AttemptFailed,
    Cleared,
    Ended,
    JournalEntry,
    Overdue,
    large_of,
)
from mesh.extensions.tasks.journal.errors import TookTooLong
from mesh.extensions.tasks.journal.status import Outcome, Status
from mesh.transport.tasks import OBSERVER, start_later

if TYPE_CHECKING:
    from mesh.extensions.consensus.recipes.lease import Claim
    from mesh.extensions.consensus.recipes.lock import Lock

UNWIND_S = 1.0  # for a function that may run no further step
ONCE_S = 3600.0  # a replay waits this long for a running ``once``, which may need a branch that is blocked; a guess
SUSPEND_S = 0.002  # a slot is given back when nothing has computed for this long
SLOW_WRITE_S = 1.0  # a write that takes longer counts as a wait
POLL_S = 0.05  # the first pause while another branch may still make a recorded call; it doubles
POLL_MAX_S = 1.0
IDLE_POLLS = 5  # after this many in a row without a sign of such a branch, the call counts as skipped
BRANCH_S = 300.0  # a guess: the longest wait for a branch that is not known to lead to the call

T = TypeVar("T")

STEP: ContextVar[Operation | None] = ContextVar("gossamer.step", default=None)
"""The step whose function is running."""


@dataclass(frozen=True, slots=True)
class Finally(Generic[T]):
    """A context manager that returns ``value``, and calls ``end`` on exit.

    ``contextmanager`` cannot be used: it assigns to an error that passes through, which fails if that error is frozen.
    """

    value: T
    end: Callable[[], None]

    def __enter__(self) -> T:
        return self.value

    def __exit__(self, *_: object) -> None:
        self.end()


class AttemptLeases(Protocol):
    """What an attempt needs of ``leases.Leases``, which makes its own calls through that attempt."""

    async def acquire(self, lock: Lock, step: Operation | None) -> Claim: ...
    async def guard(self, operation: Operation) -> None: ...
    def on_outcome(self, operation: Operation) -> None: ...
    def on_checkpoint(self) -> None: ...
    def close(self) -> None: ...
    def judge(self, error: BaseException, verdict: AttemptFailed | Ended) -> AttemptFailed | Ended: ...


class AttemptListener(Protocol):
    """The run that makes an attempt."""

    def on_suspended(self, attempt: RunningAttempt) -> None:
        """React to an attempt in which some operations wait, and none computes."""

    def on_canceled(self) -> None:
        """React to the cancel of the task, which has reached the attempt."""


class RunningAttempt:
    """Runs a task's function once. ``retries`` are those of the task, and the default for its steps.

    ``code`` is the fingerprint of the function. ``first`` is the attempt after which the clean-up needs a second one.
    """

    def __init__(
        self,
        own: Ownership,
        timeout: float | None,
        stalled: float | None,
        *,
        retries: int,
        code: Fingerprint,
        new_leases: Callable[[RunningAttempt], AttemptLeases],
        listener: AttemptListener | None = None,
        first: RunningAttempt | None = None,
    ) -> None:
        status = own.journal.status
        self.own = own
        self.journal = own.journal
        self.retries = retries
        self._code = code
        self._new_leases = new_leases
        self._listener = listener
        self._loop = asyncio.get_running_loop()

        # The function.
        self.main: asyncio.Task[Any] | None = None  # has called the function
        self.is_plain = False  # it runs in a thread
        self.scheduler = Scheduler(status.id)
        self._scope = Scope(self.scheduler, "", listener=self)
        self._context = copy_context()

        # Its operations.
        self.branches: dict[Operation, asyncio.Task[Any]] = {}  # the open operations, each with its caller
        self.activity = Activity()
        self.leases: AttemptLeases | None = None  # from the first lock that the function asks for
        self.state = StateRecorder(own)
        self._update_timer: asyncio.TimerHandle | None = None

        # Its end.
        self.why: Interruption | None = None  # once it is interrupted, what the function returns is no result
        self.end = AttemptEnd(status)
        self.limits = TimeLimits(timeout, stalled, self._on_timeout if timeout or stalled else None)
        self.cleanup: Cleanup = Cleanup(self, None if first is None else first.cleanup)
        self.phase = Phase.RUNNING if self.cleanup.replay.since is None else Phase.REPLAYING
        self._is_last = status.tries >= retries  # no attempt follows if this one takes too long
        self._must_replay = False  # see ``_replay_soon``
        self._over: asyncio.Future[None] = self._loop.create_future()
        self._replay_timer: asyncio.TimerHandle | None = None  # limits the wait of a replay for a ``once``

        self.has_calls = False  # ``calls`` exists
        if not status.is_bare:
            # A replay is compared with what the journal has now, before any answer or signal is added.
            _ = self.calls

    @cached_property
    def calls(self) -> AttemptCalls:
        """What is known of the function's calls. It is created at first use, since a short task makes none."""
        calls = AttemptCalls(self.own, self._scope, self._code)
        self.has_calls = True
        if self.is_closed:
            # The call order has made itself the listener of the scope, which is a cycle of references.
            self._scope.close()
        return calls

    def on_timer_started(self) -> None:
        """Pass the first timer of the function to its call order, which then listens to the scope itself."""
        self.calls.order.on_timer_started()

    def on_timer_fired(self, timer: Timer) -> None:
        self.calls.order.on_timer_fired(timer)

    @property
    def status(self) -> Status:
        return self.journal.status

    @property
    def is_ending(self) -> bool:
        """Whether the function has been interrupted, or has ended."""
        return self.phase not in (Phase.RUNNING, Phase.REPLAYING)

    @property
    def is_closed(self) -> bool:
        return self.phase is Phase.CLOSED

    @property
    def only_waits(self) -> bool:
        """Whether all of the function is in waits that the journal shows."""
        if self.is_ending or not self.activity.is_suspended or self.has_own_work:
            return False
        # Outside of a call it may be waiting for anything, such as a socket.
        is_in_call = self.is_plain or self.main in self.branches.values()
        has_other_waits = self.activity.waiting != len(self.branches)
        return (
            is_in_call and not has_other_waits and all(call.name in self.status.owner.waits for call in self.branches)
        )

    @property
    def has_own_work(self) -> bool:
        """Whether the function has a timer of asyncio, or has started a branch that is in no call of the context."""
        in_calls = set(self.branches.values())
        scopes = [order.scope for order in self._open_orders()]
        return any(scope.next_timer() < inf or scope.branches.keys() - in_calls for scope in scopes)

    # -- the function ------------------------------------------------------------------------------------------------

    async def run(self, function: Callable[..., Any], named: Mapping[str, Any]) -> asyncio.Task[Any]:
        """Call the function, and return when it and its operations have ended, or their time is over.

        The asyncio task that is returned has the function's result, unless ``why`` or ``end.error`` is set.
        """
        self.is_plain = not threads.is_async(function)
        main = start_later(self._call(function, named), "attempt of a task", context=self._context)
        self.main = main
        main.add_done_callback(self._stop_waiting)
        self.limits.resume()
        self.cleanup.on_progress()
        try:
            await self._over
            # A result must not count if the function may have reached it only because a pause used up its timeout.
            if self._was_held_up(None):
                self._replay_soon()
            if self._must_replay:
                await self.own.wait(lambda: self.why is not None)
            # ``gather`` raises as soon as one branch does, so the function can end while others still clean up.
            while self.cleanup.is_running:
                await self.own.wait(lambda: not self.cleanup.is_running)
            self._close()
            if self.branches:
                await self._end_branches()
        finally:
            self._close()
            if self.leases is not None:
                self.leases.close()
            self._scope.close()
            for task in (main, *self.branches.values()):
                task.cancel()
            if not main.done():
                # A function that ignores its cancel still computes, so it counts towards ``max_concurrency``.
                self.own.hold_slot("", main)
        return main

    async def _call(self, function: Callable[..., Any], named: Mapping[str, Any]) -> Any:
        STEP.set(None)
        CURRENT_TRY.set(None)
        # Asyncio tasks that the function starts inherit this variable. They must not keep the attempt in memory.
        HOLDER.set(weakref.ref(self))
        if self._is_held(None):
            with self.operation("", is_cleanup=False) as operation:
                await self.safe_point(operation)
        OBSERVER.set(self._scope)
        try:
            return await self.call("", function, (), named)
        except Exception as error:  # noqa: BLE001 - it is the attempt's outcome
            self.end.error = error
            self.clear_timeout(self.calls.order, error)

    def clear_timeout(self, order: CallOrder | None, error: Exception) -> None:
        """Give work outside of steps its time again in the next run, if its timeout has led to ``error``."""
        if order is not None and self.calls.errors.is_own_timeout(error):
            order.clear_timeout(failures.chain(error))

    async def call(
        self, name: str, function: Callable[..., Any], arguments: Sequence[Any], named: Mapping[str, Any]
    ) -> Any:
        """Call the function of the step ``name``, or that of the task if ``name`` is empty."""
        thread_ends: list[asyncio.Future[None]] = []
        stopwatch = self.scheduler.stopwatch

        def on_thread(ended: asyncio.Future[None]) -> None:
            thread_ends.append(ended)
            if name:
                stopwatch.in_threads[name] = None
                ended.add_done_callback(lambda _: stopwatch.in_threads.pop(name, None))

        def on_awaitable() -> None:
            self.is_plain = False  # it is async after all, as under a plain decorator

        jobs = threads.ExecutorJobs(lambda: self.status.is_in_saga)
        token = threads.JOBS.set(jobs)
        try:
            work = threads.call(function, arguments, named, on_thread, None if name else on_awaitable)
            return await stopwatch.timed(name, work)
        except (Exception, asyncio.CancelledError):
            # The undos must not overtake the effects of these jobs, which may outlast the step's own thread.
            for job in jobs.running:
                self.own.hold_slot(job, job)
            raise
        finally:
            jobs.is_wanted = None
            # The garbage collector may close the coroutine, in a context to which the token does not belong.
            with suppress(ValueError):
                threads.JOBS.reset(token)
            if thread_ends and not thread_ends[0].done():
                # A cancel does not stop a thread, so it counts towards ``max_concurrency`` until it returns.
                self.own.hold_slot(name, thread_ends[0])

    def _stop_waiting(self, main: asyncio.Task[Any] | None = None) -> None:
        if main is not None and not main.cancelled():
            # If the attempt is over already, nothing else retrieves the exception, and asyncio would log that.
            main.exception()
        if not self._over.done():
            self._over.set_result(None)

    def give_up(self) -> None:
        """Stop waiting for an interrupted function."""
        self.end.is_out_of_time = True
        self.own.notify()
        self._stop_waiting()

    def _close(self) -> None:
        self.phase = Phase.CLOSED
        self.limits.pause()
        self.cleanup.close()
        for timer in (self._update_timer, self._replay_timer):
            if timer is not None:
                timer.cancel()

    async def _end_branches(self) -> None:
        """Cancel the operations that are still open after the function has ended."""
        if self.why is None and self.end.error is not None and self.status.is_in_saga:
            # A step that is cut short may have a request on its way, which the undos would overtake.
            await self.own.wait(lambda: not self.cleanup.running_steps(), self.own.grace_s)
            self.cleanup.warn_of_running_steps()
        # A ``once`` that is cut short is uncertain, so it gets time to finish.
        spared = {task for operation, task in self.branches.items() if operation.is_in_once and self.why is None}
        # Nested operations share a branch, which is cancelled once. Unlike a set, a dict has a reproducible order.
        for task in dict.fromkeys(self.branches.values()):
            if task not in spared:
                task.cancel()
        await self.own.wait(lambda: not self._has_once(), CLEANUP_S if spared else 0.0)
        for task in dict.fromkeys(self.branches.values()):
            if task in spared:
                task.cancel()
        await self.own.wait(lambda: not self.branches, UNWIND_S)

    def _has_once(self) -> bool:
        return any(operation.is_once for operation in self.branches)

    def has_once_below(self, step: Operation) -> bool:
        """Return whether a ``once`` is running that ``step`` has called."""
        return any(operation.is_once and operation.is_below(step) for operation in self.branches)

    async def end_calls(self, step: Operation, error: Exception) -> None:
        """End the calls that a failed try of ``step`` has left open, so that the next try does not run beside them.

        A ``once`` among them finishes first.
        """

        def open_calls() -> list[Operation]:
            return [operation for operation in self.branches if operation.is_below(step)]

        while step.children and open_calls():
            await self.own.wait(lambda: not self.has_once_below(step))
            # Another ``once`` may have begun before this branch woke up.
            if self.has_once_below(step):
                continue
            abandoned = open_calls()
            for operation in abandoned:
                operation.is_abandoned = True
            for task in dict.fromkeys(self.branches[operation] for operation in abandoned):
                task.cancel()
            await self.own.wait(lambda: not open_calls(), UNWIND_S)
        # If the cancels that ended the try stayed on record, the next try would wait for them instead of running.
        for name in self.calls.errors.last_cancels(step, error):
            await self.write(step, Cleared(name, "cancel"))

    # -- interruptions -----------------------------------------------------------------------------------------------

    def interrupt(self, why: Interruption, *, is_forced: bool = False) -> None:
        """Raise ``CancelledError`` in the function, and limit the time that it has left."""
        if self.is_closed or self.main is None:
            return
        if is_forced:
            self._interrupt(why, Phase.SKIPPING_CLEANUP, UNWIND_S)
            return
        # A second cancel would end the clean-up. Only a change of owner may do that, since the next one continues it.
        if self.why is not None and why in WITH_CLEANUP:
            return
        if why == "canceled" or (why == "timeout" and self._is_last):
            self._interrupt(why, Phase.CLEANING_UP, CLEANUP_S)
        else:
            self._interrupt(why, Phase.UNWINDING, CLEANUP_S if why == "timeout" else UNWIND_S)

    def fence(self) -> None:
        """Record no further call or cancel. Unlike ``interrupt``, this leaves it to the caller to cancel the run."""
        self.why = "fenced"
        if not self.is_closed:
            self.phase = Phase.UNWINDING

    def _interrupt(self, why: Interruption, phase: Phase, seconds: float) -> None:
        self.why = why
        self.phase = phase
        if self._replay_timer is not None:
            self._replay_timer.cancel()
        self.limits.pause()
        # The function now leaves its recorded path, so an outcome would wait in vain for the calls on that path.
        for order in self._open_orders():
            order.release_all()
        if self.is_plain:
            # A thread can be interrupted only in its calls of the context. If it is in none, only a canceled task
            # waits for the next one.
            if not self.branches and why != "canceled":
                seconds = 0.0
            for operation, task in self.branches.items():
                if operation.parent is None:
                    task.cancel()
        else:
            # The function itself may be the caller, and its context cannot be entered while it runs.
            self._loop.call_soon(self._cancel_main)
            self.scheduler.on_callback()
        self.cleanup.on_interrupt(seconds)
        self.own.notify()

    def report_cancel(self) -> None:
        if self._listener is not None:
            self._listener.on_canceled()

    def _cancel_main(self) -> None:
        assert self.main is not None
        # A branch copies the context when it begins, so only branches that begin from now on see this.
        self._context.run(BEGAN_AFTER.set, self.cleanup)
        self.main.cancel()

    def _on_timeout(self, error: TookTooLong) -> None:
        if self.why is not None:
            return
        self.end.too_long = error
        self.end.running_step = self._newest_running_step()
        if self._is_last and self.status.retry.overdue is None:
            # The clean-up may undo the work, so a later owner must not continue the task as if it still had time.
            self.own.add(Overdue(str(error), self.end.running_step[:STEP_CHARS_MAX]))
        self.interrupt("timeout")

    def _newest_running_step(self) -> str:
        for operation in reversed(self.branches):
            if not operation.waits and not operation.name.startswith(TIMER):
                return operation.name
        return ""

    async def stop_here(self, why: Interruption) -> None:
        """Interrupt the attempt from one of its operations. This never returns: it waits until it is cancelled."""
        self.interrupt(why)
        await self._loop.create_future()

    # -- a replay after the engine has used up a timeout -------------------------------------------------------------
    #
    # Timers of asyncio keep running while a pause or a stop holds a call back. If one fires, the function takes its
    # path for a timeout although the call was not late. So the attempt ends, and a replay starts the timer anew.

    def _was_held_up(self, step: Operation | None) -> bool:
        """Return whether a timer may have woken the function of ``step`` while one of its calls is held back.

        ``asyncio.wait`` cancels nothing at its timeout. The only sign is that the function continues although it has
        not just seen an outcome.
        """
        if not self._is_held(None):
            return False
        order = self.calls.order if step is None else step.inner_order
        if order is None or order.since_outcome_ms() < SAME_MS:
            return False
        return any(operation.was_paused and operation.order is order for operation in self.branches)

    def _replay_soon(self) -> None:
        """End the attempt as soon as no ``once`` runs, which would become uncertain.

        The function may be on a path that a replay does not take. So its calls and cancels block until then, and are
        not recorded.
        """
        if not self._has_once():
            self.interrupt("moved")
        elif not self._must_replay:
            self._must_replay = True
            if self.why is None:
                self._replay_timer = self._loop.call_later(ONCE_S, self.interrupt, "moved")

    async def _block_until_end(self, operation: Operation) -> None:
        """Return when the end of the attempt has cancelled ``operation``. Cancels by the function are ignored."""
        while not self.is_ending:
            with self.waiting(operation), suppress(asyncio.CancelledError):
                await self._loop.create_future()

    async def admit(self, *, is_named: bool) -> None:
        """Let the function make a call. Raises ``CancelledError`` if it has to be replayed first."""
        if self.why is not None:
            return
        step = STEP.get()
        # The replay waits for a running ``once``, so blocking its calls would be a deadlock.
        if step is not None and step.is_in_once:
            return
        if self._must_replay or (is_named and self._was_held_up(step)):
            self._replay_soon()
            with self.operation("", is_cleanup=False) as operation:
                await self._block_until_end(operation)
            raise asyncio.CancelledError("the attempt has ended")

    # -- the state of the task ---------------------------------------------------------------------------------------

    def update(self) -> None:
        """React to a change: a request came, the node wants to stop, or an operation began or ceased to wait."""
        if self.is_closed:
            return
        self.cleanup.update()
        may_change = self.activity.waiting or self.state.is_busy or self.state.is_backing_off or self.own.must_stop
        if self._update_timer is None and (may_change or self._must_replay):
            # Between two steps nothing computes for a moment. That should neither cost the slot nor write entries.
            self._update_timer = self._loop.call_later(SUSPEND_S, self._update)

    @property
    def _may_move(self) -> bool:
        """A short clean-up finishes here. One that outlasts the end of its task moves like other work."""
        return self.why is None or (self.phase is Phase.CLEANING_UP and self.status.is_over)

    def _update(self) -> None:
        self._update_timer = None
        own = self.own
        is_suspended = self.activity.is_suspended
        must_end = own.must_stop or self._must_replay or (own.is_leaving and is_suspended)
        # A move would make a running ``once`` uncertain. Its end leads here again.
        if self._may_move and must_end and not self._has_once():
            self.interrupt("moved")
            return
        if is_suspended and own.has_slot:
            # Tasks that wait could otherwise hold all slots, also those that their own children need.
            own.give_slot()
            if self.why is None:
                self.limits.pause()
        self.state.record(is_suspended=is_suspended, is_interrupted=self.why is not None)
        if is_suspended and self._listener is not None:
            self._listener.on_suspended(self)

    # -- beginning and ending operations -----------------------------------------------------------------------------

    def operation(
        self, name: str, *, is_cleanup: bool, handles_error: bool = False
    ) -> AbstractContextManager[Operation]:
        """Begin an operation, which ends with the block. Raises ``CancelledError`` if the attempt takes no more."""
        task = asyncio.current_task()
        assert task is not None
        handles_error = handles_error or task in self._scope.handlers
        operation = Operation(name, STEP.get(), is_cleanup, handles_error)
        self._check(operation)
        self.calls.errors.begin(operation)
        self.branches[operation] = task
        self.activity.change(operation, is_open=True)
        self.calls.position.on_call(name)
        self.cleanup.on_call(operation)
        # The timers that the engine starts in this call are not the function's.
        scope = OBSERVER.set(self.scheduler)
        if name:
            operation.order = self._order_in(operation.parent)
            # A replay makes the calls of a clean-up only after its own interruption, so it must not wait for them.
            operation.order.begin(operation, is_recorded=self.why is None)
        return Finally(operation, lambda: self._end_operation(operation, scope))

    def _end_operation(self, operation: Operation, scope: Token[object]) -> None:
        if operation.order is not None:
            operation.order.end(operation)
        self.calls.leave_turnstile(operation)
        if self.leases is not None and operation.name:
            self.leases.on_outcome(operation)
        del self.branches[operation]
        self.activity.change(operation, is_open=False)
        if operation.has_run_once:
            self.cleanup.on_progress()
        self.update()
        # ``notify`` tests every waiter, and only in these cases can one be waiting for the end of an operation.
        if self.is_ending or operation.parent is not None:
            self.own.notify()
        # The garbage collector may close the coroutine, in a context to which the token does not belong.
        with suppress(ValueError):
            OBSERVER.reset(scope)

    def _order_in(self, step: Operation | None) -> CallOrder:
        if step is None:
            return self.calls.order
        if step.inner_order is None:
            assert step.scope is not None
            step.inner_order = CallOrder(self.journal, self.own.add, step.scope)
            if self.why is not None:
                step.inner_order.release_all()
        return step.inner_order

    def _open_orders(self) -> list[CallOrder]:
        """Return the call order of the task's function, and that of each step with an open call."""
        orders = [operation.order for operation in self.branches if operation.order is not None]
        return list(dict.fromkeys([self.calls.order, *orders]))

    async def check(self, operation: Operation) -> None:
        """Raise ``CancelledError`` unless ``operation`` may begin."""
        if self.why is not None:
            await self._let_cancel_arrive(operation)
        self._check(operation)

    async def _let_cancel_arrive(self, operation: Operation) -> None:
        """Give the cancel of an interruption time to reach this branch while it is still in ``operation``.

        A refusal or an outcome may lead the branch into a ``finally`` block, which a later cancel would end.
        """
        if not self.is_closed and not operation.is_cleanup:
            await self.scheduler.idle()

    def _check(self, operation: Operation) -> None:
        # The thread of a plain step outlives its timeout, and must not begin new work.
        if operation.is_in_ended_try:
            raise asyncio.CancelledError("the step that makes this call was interrupted")
        # A ``once`` gets time to finish after the function has returned, and may need further calls for that.
        if self.why is None and (not self.is_closed or operation.is_in_once):
            return
        if not self.cleanup.admit(operation):
            raise asyncio.CancelledError(f"the attempt has ended: {self.why or 'its function returned'}")

    # -- waiting, and the slot ---------------------------------------------------------------------------------------

    @contextmanager
    def waiting(self, operation: Operation) -> Iterator[None]:
        """Mark a block in which ``operation`` needs no slot, and its time does not count."""
        self.activity.change(operation, waits=1)
        self.update()
        try:
            yield
        finally:
            self.activity.change(operation, waits=-1)
            self.update()

    async def wait(self, operation: Operation, holds: Callable[[], object], seconds: float | None = None) -> bool:
        """Wait at most ``seconds`` until the condition ``holds``, and return whether it does."""
        with self.waiting(operation):
            return await self.own.wait(holds, seconds)

    async def back_off(self, operation: Operation, holds: Callable[[], object], seconds: float | None = None) -> None:
        """``wait``, and record that the task does not compute meanwhile."""
        self.state.backoffs += 1
        try:
            await self.wait(operation, holds, seconds)
        finally:
            self.state.backoffs -= 1

    async def wait_for_key(self, operation: Operation) -> None:
        """Return when no other task with the same key can run a ``once``, or submit a child."""
        while self.status.may_lose_key:
            self.own.settle_key()
            await self.back_off(operation, lambda: not self.status.may_lose_key)
            await self.safe_point(operation)

    async def without_slot(self, work: Coroutine[Any, Any, T]) -> T:
        """Let the function wait without a slot for ``work``, which is no call of its context and is not recorded."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop:
            return await work
        try:
            with self._unrecorded() as operation:
                try:
                    with self.waiting(operation):
                        value = await work
                except (Exception, asyncio.CancelledError):
                    # This is no ``finally``, since a coroutine must not wait after ``GeneratorExit``.
                    await self.resume(operation)
                    raise
                await self.resume(operation)
                return value
        finally:
            # If the operation was refused, Python would warn that ``work`` was never awaited.
            work.close()

    async def acquire_lock(self, lock: Lock) -> Claim:
        """Acquire ``lock`` for the function, or give it the lease that it had at this place."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop:
            return await lock._claim()
        self.leases = self.leases or self._new_leases(self)
        return await self.leases.acquire(lock, STEP.get())

    @contextmanager
    def _unrecorded(self) -> Iterator[Operation]:
        if threads.waiting_thread() is not None:
            # A thread cannot be cancelled, so its wait becomes a branch, which ends with the attempt.
            with self.operation("", is_cleanup=True) as operation:
                yield operation
            return
        # A coroutine does not become a branch, since it may be meant to outlive the task.
        operation = Operation("", STEP.get())
        self.activity.change(operation, is_open=True)
        try:
            yield operation
        finally:
            self.activity.change(operation, is_open=False)
            self.update()

    async def resume(self, operation: Operation) -> None:
        """Return when the task has a slot, or the attempt is closed."""
        while not self.own.has_slot and not self.is_closed:
            # The time for a clean-up would run out in the queue, so it takes a slot beyond the limit.
            self.own.request_slot(force=self.phase is not Phase.RUNNING)
            with self.waiting(operation):
                await self.own.wait_for_slot(lambda: self.is_closed)
        if not self.is_ending:
            self.limits.resume()

    def _is_held(self, operation: Operation | None) -> bool:
        """Return whether new work must wait, since the task is paused or about to move."""
        # A move waits for a running ``once``, so that is not held.
        if not self._may_move or (operation is not None and operation.is_in_once):
            return False
        return self.status.request.do == "pause" or self.own.is_leaving

    def _is_held_by_pause(self, operation: Operation) -> bool:
        return self.status.request.do == "pause" and self._is_held(operation)

    async def _stop_for_differences(self, operation: Operation) -> None:
        """End the attempt before any work follows from an outcome that was recorded for another call."""
        if self.why in WITH_CLEANUP:
            self.interrupt("moved")
        elif self.why is None:
            self._replay_soon()
            await self._block_until_end(operation)
        raise asyncio.CancelledError("the attempt has ended")

    async def safe_point(self, operation: Operation) -> None:
        """Return when new work may begin. Raises ``CancelledError`` if the attempt ends first."""
        if self.calls.replay_check.differences and not operation.is_in_once:
            await self._stop_for_differences(operation)
        await self.cleanup.before_work(operation)
        if self.calls.cancel_write is not None and not self.calls.cancel_write.done():
            # This work may follow from that cancel. If a crash lost the entry, a replay would take the other path too.
            await self.written(operation, self.calls.cancel_write)
        # A pause can come during the wait for a slot, and the slot is given back during a pause.
        while self._is_held(operation) or not self.own.has_slot:
            if self._is_held(operation):
                operation.was_paused = True
            await self.wait(operation, lambda: not self._is_held(operation))
            await self.resume(operation)
            await self.check(operation)
        self.state.unpause()
        await self.check(operation)
        self.calls.errors.unused_cancels.clear()

    # -- the journal -------------------------------------------------------------------------------------------------

    async def write(
        self, operation: Operation, entry: JournalEntry | None, *, decision: bool = False, with_grace: bool = False
    ) -> int:
        """Write an entry, and return its number of copies. See ``TaskJournal.write``."""
        write = self.own.write(entry, decision=decision, with_grace=with_grace)
        self.state.decisions += decision
        try:
            copies = await self.written(operation, write)
        finally:
            self.state.decisions -= decision
        self.limits.heartbeat()
        return copies

    async def written(self, operation: Operation, write: asyncio.Future[T]) -> T:
        """Return the result of a write. The write continues if this is cancelled."""
        if not write.done():
            await asyncio.wait((write,), timeout=SLOW_WRITE_S)
        if not write.done():
            # Unreachable keepers should neither block a slot nor use up the task's timeout.
            with self.waiting(operation):
                await asyncio.wait((write,))
        return write.result()

    async def load(self, operation: Operation, stored: Raw) -> bytes:
        """Return a recorded value. Raises ``Fatal`` for an imported one whose blob has expired."""
        if large_of(stored) is None:
            return bytes(stored)
        with self.waiting(operation):
            return await self.own.load(stored)

    def on_checkpoint(self) -> None:
        """Note that a new checkpoint is recorded."""
        self.calls.position.arrive()
        if self.leases is not None:
            self.leases.on_checkpoint()
        for order in self._open_orders():
            order.on_checkpoint()

    # -- outcomes ----------------------------------------------------------------------------------------------------

    async def outcome(
        self, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool = False
    ) -> Outcome:
        """Return the recorded outcome of ``operation``, or else the one that ``perform`` records.

        With ``is_repeated`` it is performed even if it has an outcome.
        """
        assert operation.order is not None
        self.calls.replay_check.compare(operation)
        if self.calls.replay_check.differences and operation.parent is not None and not operation.is_in_once:
            # The rest of the enclosing step is new work.
            await self._stop_for_differences(operation)
        cancelled = self.status.operations.cancelled.get(operation.name)
        if cancelled is not None:
            # An earlier run cancelled this call, so any other outcome would change the path. The wait returns only if
            # the function does not cancel it again.
            await self._hold_back(operation, operation.order.wait_for_cancel(cancelled))
            await self.write(operation, Cleared(operation.name, "cancel"))
        # After a refused answer the operation still has that ticket, which would block all later outcomes.
        self.calls.leave_turnstile(operation)
        is_new = is_repeated or operation.name not in self.status.outcomes
        if is_new:
            self.cleanup.consider_detour(operation)
            await self.safe_point(operation)
            await self._admit_new_call(operation)
            if self.leases is not None:
                await self.leases.guard(operation)
            self.calls.is_replaying = False
            self.cleanup.on_new_work(operation)
            outcome = await perform()
        else:
            outcome = self.status.outcomes[operation.name]
        self.calls.join_turnstile(operation, outcome)
        if is_new and self._is_held_by_pause(operation):
            # With the outcome the function could enter a ``finally`` block, which a cancel in the pause would end.
            operation.was_paused = True
            await self.wait(operation, lambda: not self._is_held_by_pause(operation))
        await self.cleanup.before_outcome(operation, outcome)
        return outcome

    async def _admit_new_call(self, operation: Operation) -> None:
        """Record the arguments of ``operation`` if it is new. If the task is held, this ends the attempt."""
        check = self.calls.replay_check
        if not check.is_new(operation):
            return
        try:
            if check.skipped_by(operation):
                await self._wait_for_branches(operation)
        except asyncio.CancelledError:
            # The wait may have used up a timeout of the function, which must not take its path for that.
            if self.why is None:
                operation.was_paused = True
                check.judge(operation)
            raise
        check.judge(operation)
        await self.safe_point(operation)
        if check.is_new(operation):
            check.record(operation)

    async def _wait_for_branches(self, operation: Operation) -> None:
        """Return when the recorded calls were made, or no longer can be. One branch may be ahead of the others."""
        check = self.calls.replay_check
        loop = asyncio.get_running_loop()
        ends = loop.time() + BRANCH_S
        pause_s = POLL_S
        idle_polls = 0
        operation.awaits_branches = True
        try:
            while idle_polls < IDLE_POLLS and not check.differences and (skipped := check.skipped_by(operation)):
                others = _unblocked(list(self.branches))
                enclosing = {step for call in skipped for step in call.steps}
                is_on_the_way = any(other.name in enclosing for other in others)
                is_active = self.has_own_work or any(
                    not other.waits or other.is_held_back or other.name in self.status.outcomes for other in others
                )
                may_come = is_on_the_way or (is_active and loop.time() < ends)
                idle_polls = 0 if may_come else idle_polls + 1
                await self.wait(operation, lambda: False, pause_s)
                # Without a slot, the other branches could not have advanced.
                await self.resume(operation)
                pause_s = min(2 * pause_s, POLL_MAX_S)
        finally:
            operation.awaits_branches = False

    async def deliver(self, operation: Operation, outcome: Outcome) -> None:
        """Return when the function may see ``outcome``.

        It has to follow the same calls (``CallOrder``), timers (``Pace``) and outcomes (``Turnstile``) in every run.
        """
        order = operation.order
        assert order is not None
        if order.holds(outcome.position):
            await self._hold_back(operation, order.wait(outcome.position))
        if order.pace.is_replaying:
            await self._hold_back(operation, self._let_timers_fire(operation, order))
        # The slot comes first, since branches that waited for it behind the turnstile could overtake each other.
        await self.resume(operation)
        self.state.unpause()
        branch = None if self.is_plain else asyncio.current_task()
        is_alone = operation.parent is None and order.has_one_call
        await self.calls.turnstile_of(operation).enter(self.calls.tickets[operation], branch, is_alone=is_alone)
        if self.why is not None:
            await self._let_cancel_arrive(operation)
        else:
            self.cleanup.on_delivered(operation)
        self.calls.position.on_outcome(outcome.position)
        order.saw(operation)
        self.calls.errors.saw(operation)

    async def _let_timers_fire(self, operation: Operation, order: CallOrder) -> None:
        while True:
            # The function may start or cancel timers after each earlier outcome.
            await self.calls.turnstile_of(operation).reach_front(self.calls.tickets[operation])
            if order.next_timer() is None:
                return
            order.advance()

    async def _hold_back(self, operation: Operation, wait: Awaitable[None]) -> None:
        operation.is_held_back = True
        with self.waiting(operation):
            await wait
        # This is no ``finally``: after a cancel, ``_on_own_cancel`` needs to know that the call was held back.
        operation.is_held_back = False

    # -- cancels by the function -------------------------------------------------------------------------------------

    async def recorded(self, operation: Operation, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of ``work``. If the function cancels it, that is the outcome of ``operation``."""
        try:
            return await work
        except asyncio.CancelledError as error:
            branch = asyncio.current_task()
            was_cancelled = branch is not None and branch.cancelling() > 0
            # A cancel by the engine is no outcome: the next run would wait for the function to repeat it.
            if was_cancelled and not self._is_cancelled_by_engine(operation):
                await self._on_own_cancel(operation, error)
            raise

    def _is_cancelled_by_engine(self, operation: Operation) -> bool:
        if self.phase in (Phase.SKIPPING_CLEANUP, Phase.CLOSED):
            return True
        if self.why in WITH_CLEANUP:
            return not operation.is_cleanup
        return self.why is not None

    async def _on_own_cancel(self, operation: Operation, error: asyncio.CancelledError) -> None:
        """Record that the function has cancelled ``operation``, unless a delay by the engine may have caused that."""
        order = operation.order
        assert order is not None
        has_held_outcome = operation.is_held_back and operation in self.calls.tickets
        self.calls.leave_turnstile(operation)
        if has_held_outcome and operation.is_abandoned:
            # A recorded cancel would override the outcome, which the next try of the step has to get.
            return
        is_off_path = self._must_replay or bool(self.calls.replay_check.differences)
        was_held_up = (operation.was_paused or is_off_path) and not operation.is_in_once
        # The engine may have used up the time of a ``wait_for``. A replay gives the function all of it again.
        needs_replay = self.why is None and (has_held_outcome or was_held_up)
        if not needs_replay:
            await self._record_cancel(operation, order, error)
            return
        if has_held_outcome and self.status.owner.releases:
            # The first time, an error that does not recur may be the cause. But the task was released already without
            # progress, and with the same order it could be replayed for ever.
            order.give_up()
        if operation.is_in_once:
            # The ``once`` cannot end while this call blocks, so waiting for it would be a deadlock.
            self.interrupt("moved")
        else:
            self._replay_soon()
            await self._block_until_end(operation)

    async def _record_cancel(self, operation: Operation, order: CallOrder, error: asyncio.CancelledError) -> None:
        branch = asyncio.current_task()
        if self.why is not None and operation.parent is None and not operation.name.startswith(TIMER):
            self.end.cut_short = operation.name
        self.calls.errors.add(operation, error, "cancel")
        if operation.name not in self.status.operations.cancelled:
            # The cancel need not wait for this write, since ``safe_point`` does before any work follows from it.
            self.calls.cancel_write = self.own.write(order.cancel(operation, self.own.wall_ms()))
            # The entry may put a signal back, for which another branch waits.
            self.calls.cancel_write.add_done_callback(lambda _: self.own.notify())
            self.calls.errors.unused_cancels.add(operation.name)
        self.cleanup.on_progress()
        try:
            await self.resume(operation)
        finally:
            # The outcomes that waited for this cancel must not overtake the function's reaction to it.
            self.calls.turnstile_of(operation).react(branch)
            order.pass_cancel(operation.name)


def _unblocked(operations: list[Operation]) -> list[Operation]:
    """Return the operations that do not wait for other branches, nor enclose one that does."""
    blocked = set()
    for operation in operations:
        step = operation if operation.awaits_branches else None
        while step is not None:
            blocked.add(step)
            step = step.parent
    return [operation for operation in operations if operation not in blocked]
