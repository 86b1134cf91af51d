"""Runs one attempt: a single call of a task's function, with the steps, sleeps and other operations that it makes.

An *operation* is one call of the context, such as a step or a sleep. A *branch* is an asyncio task that makes such a
call. An operation with a name passes through these stages:

1. ``admit`` and ``check`` refuse it if the attempt is ending, and ``operation`` opens it.
2. ``outcome`` finds its outcome in the journal, or waits for a ``safe_point`` and performs it.
3. ``outcomes.deliver`` waits until the function may see that outcome, which must be in the same order in every run.
4. ``recorded`` encloses the last two, and records the cancel if the function cancels the call.

The engine ends an attempt early with ``interrupt``. ``Phase`` lists what the function may do before and after, and
``cleanup`` decides about the steps in its ``finally`` and ``except`` blocks.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar, Token, copy_context
from functools import cached_property
from math import inf
from typing import TYPE_CHECKING, Any

from msgspec import Raw

from gossamer.mesh.base.durations import ONCE_CALL_S
from gossamer.mesh.core import function_threads as threads
from gossamer.mesh.core.executor_jobs import JOBS, ExecutorJobs
from gossamer.mesh.extensions.agents.fingerprints import Fingerprint
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY, HOLDER, QuotaHold
from gossamer.mesh.extensions.tasks.execution import outcomes
from gossamer.mesh.extensions.tasks.execution.attempt_parts import (
    AttemptCalls,
    AttemptEnd,
    Finally,
    Phase,
    StateRecorder,
)
from gossamer.mesh.extensions.tasks.execution.call_order import CallOrder
from gossamer.mesh.extensions.tasks.execution.cleanup import BEGAN_AFTER, CLEANUP_S, WITH_CLEANUP, Cleanup
from gossamer.mesh.extensions.tasks.execution.ownership import ONCE_S, Ownership
from gossamer.mesh.extensions.tasks.execution.pace import SAME_MS
from gossamer.mesh.extensions.tasks.execution.quota_blocks import QuotaBlocks
from gossamer.mesh.extensions.tasks.execution.replay import STEP_CHARS_MAX, Activity, Interruption, Operation
from gossamer.mesh.extensions.tasks.execution.scheduler import Scheduler, Scope, Timer
from gossamer.mesh.extensions.tasks.execution.time_limits import TimeLimits
from gossamer.mesh.extensions.tasks.journal import failures
from gossamer.mesh.extensions.tasks.journal.entries import JournalEntry, Overdue
from gossamer.mesh.extensions.tasks.journal.errors import TookTooLong
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.status import Outcome, Status
from gossamer.mesh.messaging.content.received import enter_key_scope
from gossamer.transport.tasks import OBSERVER, resolve_if_pending, start_later

if TYPE_CHECKING:
    from gossamer.mesh.base.blocks import Block
    from gossamer.mesh.extensions.consensus.recipes.lease import Claim
    from gossamer.mesh.extensions.consensus.recipes.lock import Lock
    from gossamer.mesh.extensions.tasks.execution.leases import Leases
    from gossamer.mesh.extensions.tasks.execution.run import TaskRun

UNWIND_S = 1.0  # for a function that may run no further step
SUSPEND_S = 0.002  # a slot is given back when nothing has computed for this long
SLOW_WRITE_S = 1.0  # a write that takes longer counts as a wait


STEP: ContextVar[Operation | None] = ContextVar("gossamer.step", default=None)
"""The step whose function is running."""


class RunningAttempt:
    """Runs a task's function once. ``retries`` are those of the task, and the default for its steps.

    ``code`` is the fingerprint of the function. ``first`` is the attempt after which the clean-up needs a second one.
    A dry run has no ``run``.
    """

    def __init__(
        self,
        own: Ownership,
        timeout: float | None,
        stalled: float | None,
        *,
        retries: int,
        code: Fingerprint,
        run: TaskRun | None = None,
        first: RunningAttempt | None = None,
    ) -> None:
        status = own.journal.status
        self.own = own
        self.journal = own.journal
        self.retries = retries
        self._code = code
        self._run = run
        self._loop = asyncio.get_running_loop()

        # The function.
        self.main: asyncio.Task[Any] | None = None  # the asyncio task that calls the function
        self.is_plain = False  # the function is synchronous, and runs in a thread
        self.scheduler = Scheduler()
        self._scope = Scope(self.scheduler, "", listener=self)
        self._context = copy_context()

        # Its operations.
        self.branches: dict[Operation, asyncio.Task[Any]] = {}  # the open operations, each with its caller
        self.activity = Activity()
        self.in_threads: set[str] = set()  # the plain steps that are running
        self.leases: Leases | None = None  # from the first lock that the function asks for
        self.quotas: QuotaBlocks | None = None  # from its first use of a quota
        self.state = StateRecorder(own)
        self._update_timer: asyncio.TimerHandle | None = None

        # Its end.
        self.why: Interruption | None = None  # once it is interrupted, what the function returns is no result
        self.end = AttemptEnd(status)
        self.limits = TimeLimits(timeout, stalled, self._on_timeout if timeout or stalled else None)
        self.cleanup: Cleanup = Cleanup(self, None if first is None else first.cleanup)
        self.phase = Phase.RUNNING if self.cleanup.replay.since is None else Phase.REPLAYING
        self._is_last = status.tries >= retries  # no attempt follows if this one takes too long
        self.must_replay = False  # see ``replay_soon``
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
                self.replay_soon()
            if self.must_replay:
                await self.own.wait(lambda: self.why is not None)
            # ``gather`` raises as soon as one branch does, so the function can end while others still clean up.
            while self.cleanup.is_running:
                await self.own.wait(lambda: not self.cleanup.is_running)
            self._close()
            if self.branches:
                await self.cleanup.cancel_branches()
                await self.own.wait(lambda: not self.cleanup.ending_branches(), UNWIND_S)
        finally:
            self._close()
            if self.leases is not None:
                self.leases.close()
            self._scope.close()
            for task in (main, *self.cleanup.ending_branches()):
                task.cancel()
            if not main.done():
                # A function that ignores its cancel still computes, so it counts towards ``max_concurrency``.
                self.own.hold_slot("", main)
        return main

    async def _call(self, function: Callable[..., Any], named: Mapping[str, Any]) -> Any:
        STEP.set(None)
        CURRENT_TRY.set(None)
        ONCE_CALL_S.set(0.0)
        enter_key_scope(f"task {self.status.id}".encode(), self.status.task.namespace, is_task=True)
        # Asyncio tasks that the function starts inherit this variable. They must not keep the attempt in memory.
        HOLDER.set(weakref.ref(self))
        if self._is_held(None):
            with self.operation("", is_cleanup=False) as operation:
                await self.safe_point(operation)
        if self._run is not None and self.own.key.precedes_run():  # a dry run has neither
            with self.operation("", is_cleanup=False) as operation:
                await self.wait_for_key(operation)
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

        def on_thread(ended: asyncio.Future[None]) -> None:
            thread_ends.append(ended)
            self.in_threads.add(name)
            ended.add_done_callback(lambda _: self.in_threads.discard(name))

        def on_awaitable() -> None:
            self.is_plain = False  # it is async after all, as under a plain decorator

        if (step := STEP.get()) is not None and step.is_once and (this_try := CURRENT_TRY.get()) is not None:
            # This needs no reset, since the function of a ``once`` has its own asyncio task.
            ONCE_CALL_S.set(ONCE_S if this_try.timeout_s == inf else max(ONCE_S, this_try.timeout_s))
        jobs = ExecutorJobs(lambda: self.status.is_in_saga or bool(self.leases or self.quotas))
        token = JOBS.set(jobs)
        try:
            return await threads.call(function, arguments, named, on_thread, None if name else on_awaitable)
        except Exception, asyncio.CancelledError:
            # No undo or next holder of a lock may overtake these jobs, which may outlast the step's own thread.
            for job in jobs.running:
                self.own.hold_slot((name, job), job)
            raise
        finally:
            jobs.is_wanted = None
            # The garbage collector may close the coroutine, in a context to which the token does not belong.
            with suppress(ValueError):
                JOBS.reset(token)
            if thread_ends and not thread_ends[0].done():
                # A cancel does not stop a thread, so it counts towards ``max_concurrency`` until it returns.
                self.own.hold_slot(name, thread_ends[0])

    def _stop_waiting(self, main: asyncio.Task[Any] | None = None) -> None:
        if main is not None and not main.cancelled():
            # If the attempt is over already, nothing else retrieves the exception, and asyncio would log that.
            main.exception()
        resolve_if_pending(self._over)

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

    def _has_once(self) -> bool:
        return any(operation.is_once for operation in self.branches)

    def has_once_below(self, step: Operation) -> bool:
        """Return whether a ``once`` is running that ``step`` has called."""
        return any(operation.is_once and operation.is_below(step) for operation in self.branches)

    # -- interruptions -----------------------------------------------------------------------------------------------

    def interrupt(self, why: Interruption, *, is_forced: bool = False) -> None:
        """Raise ``CancelledError`` in the function, and limit the time that it has left."""
        if self.is_closed or self.main is None:
            return
        if is_forced:
            self._interrupt(why, Phase.SKIPPING_CLEANUP, UNWIND_S)
            self.own.cut_onces()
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
        if self._run is not None:
            self._run.on_canceled()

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

    async def stop_here(self, *, unfit: str = "") -> None:
        """End the attempt from one of its operations. This never returns: it waits until it is cancelled.

        With a reason why the code is ``unfit``, the task waits for other code. Otherwise it is replayed.
        """
        self.end.unfit = unfit or self.end.unfit
        self.interrupt("moved")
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

    def replay_soon(self) -> None:
        """End the attempt as soon as no ``once`` runs, which may need a branch that is blocked.

        The function may be on a path that a replay does not take. So its calls and cancels block until then, and are
        not recorded.
        """
        if not self._has_once():
            self.interrupt("moved")
        elif not self.must_replay:
            self.must_replay = True
            if self.why is None:
                self._replay_timer = self._loop.call_later(ONCE_S, self.interrupt, "moved")

    async def block_until_end(self, operation: Operation) -> None:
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
        if self.must_replay or (is_named and self._was_held_up(step)):
            self.replay_soon()
            with self.operation("", is_cleanup=False) as operation:
                await self.block_until_end(operation)
            raise asyncio.CancelledError("the attempt has ended")

    # -- the state of the task ---------------------------------------------------------------------------------------

    def update(self) -> None:
        """React to a change: a request came, the node wants to stop, or an operation began or ceased to wait."""
        if self.is_closed:
            return
        self.cleanup.update()
        may_change = self.activity.waiting or self.state.is_busy or self.state.is_backing_off or self.own.must_stop
        if self._update_timer is None and (may_change or self.must_replay):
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
        must_end = own.must_stop or self.must_replay or (own.is_leaving and is_suspended)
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
        if is_suspended and self._run is not None:
            self._run.on_suspended(self)

    # -- beginning and ending operations -----------------------------------------------------------------------------

    def operation(
        self, name: str, *, is_cleanup: bool, handles_error: bool = False
    ) -> AbstractContextManager[Operation]:
        """Begin an operation, which ends with the block. Raises ``CancelledError`` if the attempt takes no more."""
        task = asyncio.current_task()
        assert task is not None
        handles_error = handles_error or task in self._scope.handlers
        step = STEP.get()
        operation = Operation(name, step, is_cleanup, handles_error or (step is not None and step.handles_error))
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
        self.calls.leave_sequencer(operation)
        if self.leases is not None and operation.name:
            self.leases.on_outcome(operation)
        if self.quotas is not None and operation.name:
            self.quotas.on_outcome(operation)
        del self.branches[operation]
        self.activity.change(operation, is_open=False)
        if operation.has_run_once or self.is_plain:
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
            await self.let_cancel_arrive(operation)
        self._check(operation)

    async def let_cancel_arrive(self, operation: Operation) -> None:
        """Give the cancel of an interruption time to reach this branch while it is still in ``operation``.

        A refusal or an outcome may lead the branch into a ``finally`` block, which a later cancel would end.
        """
        if not self.is_closed and not operation.is_cleanup:
            await self.scheduler.idle()

    def _check(self, operation: Operation) -> None:
        # The thread of a plain step outlives its timeout, and must not begin new work.
        if operation.is_in_ended_try:
            raise asyncio.CancelledError("the step that makes this call was interrupted")
        if (self.why is None and (not self.is_closed or operation.is_once)) or self.cleanup.serves_once(operation):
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

    async def without_slot[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Let the function wait without a slot for ``work``, which is no call of its context and is not recorded."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop:
            return await work
        try:
            with self._unrecorded() as operation:
                try:
                    with self.waiting(operation):
                        value = await work
                except Exception, asyncio.CancelledError:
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
        # Only a task that asks for a lock imports consensus.
        from gossamer.mesh.extensions.tasks.execution.leases import Leases

        self.leases = self.leases or Leases(self)
        return await self.leases.acquire(lock, STEP.get())

    def hold_quota(self, hold: QuotaHold, block: Block) -> AbstractAsyncContextManager[None]:
        """Return the context manager for a block of ``quota.hold`` in the function."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop:
            return hold.use()
        self.quotas = self.quotas or QuotaBlocks(self)
        return self.quotas.run(hold, block, STEP.get())

    def record_quota_call(self, call: str) -> AbstractContextManager[bool]:
        """Return the context manager for a call such as ``quota.take``. It yields False in a replay of that call."""
        if self.is_closed or asyncio._get_running_loop() is not self._loop or STEP.get() is not None:
            return nullcontext(True)
        self.quotas = self.quotas or QuotaBlocks(self)
        return self.quotas.record(call)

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
            self.own.request_slot(force=self.phase is not Phase.RUNNING, is_exempt=self._ignores_rate_limit(operation))
            with self.waiting(operation):
                await self.own.wait_for_slot(lambda: self.is_closed)
        if not self.is_ending:
            self.limits.resume()

    def _ignores_rate_limit(self, operation: Operation) -> bool:
        """Return whether ``operation`` handles or raises an error, or is a ``once`` for which a cancel would wait."""
        raises = operation.name in self.status.outcomes and self.status.has_failed(operation.name)
        if raises or operation.handles_error or operation.has_run_once:
            return True
        return operation.parent is not None and self._ignores_rate_limit(operation.parent)

    async def _wait_for_rate_limit(self, operation: Operation) -> None:
        """Hold back the new work of a task that may have got its slot during a rate limit, to renew its leases."""
        own = self.own

        def is_exempt() -> bool:
            is_ending = self.phase is not Phase.RUNNING or self.status.request.do == "cancel"
            return is_ending or self._ignores_rate_limit(operation)

        # Any call may be on the way to a lock, such as a step that holds one and has to run again.
        if self.status.leases.is_held and (self.leases is None or not self.leases.has_reached_all()):
            return
        while own.rate_limit_left_s:
            if is_exempt():
                return
            await self.back_off(operation, is_exempt, own.rate_limit_left_s)
        own.is_regaining_locks = False

    def _is_held(self, operation: Operation | None) -> bool:
        """Return whether new work must wait, since the task is paused or about to move."""
        # A move waits for a running ``once``, so that is not held.
        if not self._may_move or (operation is not None and operation.is_in_once):
            return False
        return self.status.request.do == "pause" or self.own.is_leaving

    def is_held_by_pause(self, operation: Operation) -> bool:
        return self.status.request.do == "pause" and self._is_held(operation)

    async def stop_for_differences(self, operation: Operation) -> None:
        """End the attempt before any work follows from an outcome that was recorded for another call."""
        if self.why in WITH_CLEANUP:
            self.interrupt("moved")
        elif self.why is None:
            self.replay_soon()
            await self.block_until_end(operation)
        raise asyncio.CancelledError("the attempt has ended")

    async def safe_point(self, operation: Operation) -> None:
        """Return when new work may begin. Raises ``CancelledError`` if the attempt ends first."""
        if self.calls.replay_check.differences and not operation.is_in_once:
            await self.stop_for_differences(operation)
        if self.own.is_regaining_locks:
            await self._wait_for_rate_limit(operation)
        await self.cleanup.before_work(operation)
        if self.calls.cancel_write is not None and not self.calls.cancel_write.done():
            # This work may follow from that cancel. If a crash lost the entry, a replay would take the other path too.
            await self.written(operation, self.calls.cancel_write)
        # A pause can come during the wait for a slot, and the slot is given back during a pause.
        while self._is_held(operation) or not (self.own.has_slot or self.is_closed):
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

    async def written[T](self, operation: Operation, write: asyncio.Future[T]) -> T:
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
        if self.quotas is not None:
            self.quotas.on_checkpoint()
        for order in self._open_orders():
            order.on_checkpoint()

    # -- outcomes ----------------------------------------------------------------------------------------------------

    async def outcome(
        self, operation: Operation, perform: Callable[[], Awaitable[Outcome]], *, is_repeated: bool = False
    ) -> Outcome:
        """See ``outcomes.replay_or_perform``. A dry run overrides this, and performs nothing."""
        return await outcomes.replay_or_perform(self, operation, perform, is_repeated=is_repeated)

    async def recorded[T](self, operation: Operation, work: Coroutine[Any, Any, T]) -> T:
        """Return the result of ``work``. If the function cancels it, that is the outcome of ``operation``."""
        try:
            return await work
        except asyncio.CancelledError as error:
            branch = asyncio.current_task()
            was_cancelled = branch is not None and branch.cancelling() > 0
            # A cancel by the engine is not an outcome: the next run would wait for the function to repeat it.
            if was_cancelled and not outcomes.is_cancelled_by_engine(self, operation):
                await outcomes.on_own_cancel(self, operation, error)
            raise
