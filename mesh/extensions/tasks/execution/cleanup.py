"""Lets the function of a canceled or overdue task run the steps in its ``finally`` and ``except`` blocks.

This module decides when the attempt is interrupted, which calls the function may make afterwards, and how long they may
take. ``cleanup_replay`` finds the place for the interruption. The attempt reports its calls, and knows none of this.
"""

from __future__ import annotations

import asyncio
import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.tasks.execution.attempt_parts import Phase
from gossamer.mesh.extensions.tasks.execution.cleanup_replay import CleanupReplay
from gossamer.mesh.extensions.tasks.execution.ownership import ONCE_S
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.execution.time_limits import TimeLimits
from gossamer.mesh.extensions.tasks.journal.operation_names import shown_names
from gossamer.mesh.extensions.tasks.journal.status import Outcome, Status

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt

CLEANUP_S = 10.0  # for a clean-up outside of its calls, and for a ``once`` that is open when the function ends
CLEANUP_MAX_S = 3600.0  # for a whole clean-up
WITH_CLEANUP = ("canceled", "timeout")  # the interruptions after which the function gets ``CLEANUP_S``

BEGAN_AFTER: ContextVar[Cleanup | None] = ContextVar("gossamer.cleanup", default=None)
"""Set in the branches that a function has begun after its interruption."""

log = escaping_logger("gossamer.tasks")


class Cleanup:
    """The clean-up of one attempt. If that takes a second attempt, ``first`` is the clean-up of the first."""

    def __init__(self, attempt: RunningAttempt, first: Cleanup | None) -> None:
        # A cycle of references would keep each attempt in memory until the garbage collector runs.
        self._attempt: RunningAttempt = weakref.proxy(attempt)
        self._own = attempt.own
        self._loop = asyncio.get_running_loop()
        self.replay: CleanupReplay = CleanupReplay(self._status, self._loop.time(), first.replay if first else None)
        self._idle_limit: TimeLimits | None = None  # for the time outside of calls
        self._end_timer: asyncio.TimerHandle | None = None  # limits the replay, and then the interrupted function
        self._once_timer: asyncio.TimerHandle | None = None  # ends the wait for a ``once`` after a cancel,
        self._force_timer: asyncio.TimerHandle | None = None  # and after a forced one
        self._step_timer: asyncio.TimerHandle | None = None  # set during the grace of a saga's steps after a cancel
        self._warning_timer: asyncio.TimerHandle | None = None

    @property
    def _status(self) -> Status:
        return self._own.journal.status

    # -- what the attempt reports ------------------------------------------------------------------------------------

    def update(self) -> None:
        """React to a request, or to an operation that has begun or ceased to wait."""
        request = self._status.request
        if request.do == "cancel" and self.replay.since is None:
            self._on_cancel()
        if request.is_forced:
            if not any(operation.is_once for operation in self._attempt.branches):
                self._skip()
            elif self._force_timer is None:
                self._force_timer = self._loop.call_later(self._own.grace_s, self._skip)
        self._count_idle_time()

    def on_call(self, operation: Operation) -> None:
        end = self._attempt.end
        if operation.is_cleanup and operation.name:
            end.cleanups.append(operation.name)
        if operation.is_cleanup or operation.handles_error:
            end.handlers[operation.name] = operation.number
        elif operation.parent is None and (self._attempt.is_plain or asyncio.current_task() is self._attempt.main):
            end.last_ordinary_call = operation.number
        self.replay.on_call(operation, is_interrupted=self._attempt.why is not None)
        self._count_idle_time()
        self.on_progress()

    def on_new_work(self, operation: Operation) -> None:
        # In a clean-up it stays, so that the task's error can report that the replay fell short.
        if not operation.is_cleanup and not operation.is_fast_forward:
            self.replay.unreached = ""

    def on_delivered(self, operation: Operation) -> None:
        if self._status.is_shielded(operation.name) and operation.parent is None:
            self.replay.shielded = operation.name

    def on_try_ended(self) -> None:
        """Continue a cancel or a failure that has waited for this step."""
        if self._step_timer is not None:
            self.on_progress()
        elif self._attempt.phase is Phase.CLOSED:
            self._own.notify()

    def on_progress(self) -> None:
        """Restart the timer that ends a replay for the clean-up, if this is one.

        A timer is needed, since the function may have been in code of its own, which the journal does not show.
        """
        if self._attempt.phase is Phase.REPLAYING:
            self._stop_timers()
            seconds = self.replay.patience_s(self._attempt.branches, self._loop.time())
            if self._is_between_calls:
                seconds = max(seconds, ONCE_S if self.replay.shielded else CLEANUP_S)
            self._end_timer = self._loop.call_later(seconds, self._end_replay)

    def on_interrupt(self, seconds: float) -> None:
        """Give the function ``seconds`` to end. The calls of a clean-up do not count for that."""
        self._stop_timers()
        if self._attempt.phase is Phase.CLEANING_UP and seconds:
            self._idle_limit = TimeLimits(seconds, None, lambda _: self._on_time_over())
            self._idle_limit.resume()
            seconds = CLEANUP_MAX_S
            self._warn_after(CLEANUP_S)
        self._end_timer = self._loop.call_later(seconds, self._on_time_over)
        if self._attempt.why == "canceled":
            self.replay.on_cancel(self._attempt.branches)
            self._attempt.end.interrupted += [operation.name for operation in self._attempt.branches]
            self._attempt.report_cancel()

    def close(self) -> None:
        self._stop_timers()
        for timer in (self._once_timer, self._force_timer, self._step_timer, self._warning_timer):
            if timer is not None:
                timer.cancel()

    # -- what the attempt asks ---------------------------------------------------------------------------------------

    @property
    def is_catching_up(self) -> bool:
        """Whether the task is canceled or overdue, and the replay has not reached the function's last position."""
        return self._attempt.phase is Phase.REPLAYING and bool(self.replay.unreached)

    @property
    def is_running(self) -> bool:
        attempt = self._attempt
        has_time = attempt.why in WITH_CLEANUP and not attempt.end.is_out_of_time
        return has_time and any(operation.is_cleanup and operation.name for operation in attempt.branches)

    def _running_steps(self) -> list[str]:
        """Return the steps that run code of their own. One that has called the context counts as what it has called."""
        calls = self._attempt.branches
        return [call.name for call in calls if call.is_trying and not (call.is_in_once or call.children or call.waits)]

    def _warn_of_running_steps(self) -> None:
        """Name the steps of a saga that have used up their grace. The undos still wait for those in threads."""
        in_threads = self._attempt.in_threads
        if names := shown_names(name for name in self._running_steps() if name not in in_threads):
            text = (
                "the step %s of the task %s is interrupted after %g s, so a request that it sent may arrive after "
                "its undo. Make it a `once` step, for which undos wait longer"
            )
            log.warning(text, names, self._status.id, self._own.grace_s)

    def includes(self, handled: BaseException | None, step: Operation | None) -> bool:
        """Return whether a call after an interruption belongs to the clean-up.

        ``handled`` is the exception that the caller is handling, in ``step``. A function that has swallowed its cancel
        handles none, and must not continue its work.
        """
        while handled is not None:
            if isinstance(handled, asyncio.CancelledError):
                return True
            handled = handled.__context__
        if step is not None and step.is_cleanup:
            return True
        # A branch that a ``finally`` block starts, as with ``gather``, handles no exception itself.
        is_new_branch = BEGAN_AFTER.get() is self and asyncio._get_running_loop() is not None
        return is_new_branch and asyncio.current_task() is not self._attempt.main

    def admit(self, operation: Operation) -> bool:
        """Return whether a function that was interrupted, or has returned, may begin ``operation``."""
        attempt = self._attempt
        is_admitted = self.replay.admit(operation.name, self._status)
        if attempt.why == "canceled" and attempt.phase is Phase.CLOSED and operation.name:
            attempt.end.left_out.append(operation.name)
        return attempt.phase is Phase.CLEANING_UP and operation.is_cleanup and is_admitted

    def serves_once(self, operation: Operation) -> bool:
        """Return whether a running ``once`` needs ``operation`` to reach its end, and this node can still record it."""
        return operation.is_called_by_once and self._attempt.why in (None, *WITH_CLEANUP)

    # -- after the end of the function -------------------------------------------------------------------------------

    def ending_branches(self) -> list[asyncio.Task[Any]]:
        """Return the branches that end with the attempt. Nested operations share one, which is cancelled once."""
        branches = self._attempt.branches
        return list(dict.fromkeys(task for call, task in branches.items() if not self.serves_once(call)))

    async def cancel_branches(self) -> None:
        """Cancel the operations that are still open."""
        attempt = self._attempt
        calls = attempt.branches
        if attempt.why is None and attempt.end.error is not None and self._status.is_in_saga:
            # A step that is cut short may have a request on its way, which the undos would overtake.
            await self._own.wait(lambda: not self._running_steps(), self._own.grace_s)
            self._warn_of_running_steps()
        awaiting_once = {task for call, task in calls.items() if call.is_once and attempt.why is None}
        for task in self.ending_branches():
            if task not in awaiting_once:
                task.cancel()
        if awaiting_once:
            # If a ``once`` ends soon, callers see its outcome together with the end of the task.
            await self._own.wait(lambda: not any(call.is_once for call in calls), CLEANUP_S)
            for task in self.ending_branches():
                if task in awaiting_once:
                    task.cancel()

    # -- where an operation stops during the replay ------------------------------------------------------------------

    def consider_fast_forward(self, operation: Operation) -> None:
        """Let a new call pass ``before_work`` if a deploy has put it on the way: see ``position``."""
        attempt = self._attempt
        if attempt.phase is Phase.REPLAYING and self._status.call_records.last_waits:
            operation.is_fast_forward = attempt.calls.position.admit_fast_forward(operation.name, operation.passable_as)
            self.on_progress()

    async def before_work(self, operation: Operation) -> None:
        """Keep a branch from new work until it is interrupted."""
        if self._attempt.phase is Phase.REPLAYING and not (operation.is_fast_forward or operation.is_in_once):
            self.replay.is_at_new_work = True
            self.on_progress()
            await self._loop.create_future()

    async def before_outcome(self, operation: Operation, outcome: Outcome) -> None:
        """Keep a branch from an outcome that came after the cancel."""
        if self._is_withheld(operation):
            calls = self._attempt.calls
            # In the sequencer it would block the result of a shielded ``once``.
            calls.leave_sequencer(operation)
            self.replay.is_at_new_work = True
            self.on_progress()
            await self._own.wait(lambda: not self._is_withheld(operation))
            calls.join_sequencer(operation, outcome)

    async def stop_for_cancel(self) -> None:
        """Wait for the interruption, which comes at once unless a call in another branch is shielded from it."""
        if not (self._shields_once() or self._shields_step()):
            self._attempt.interrupt("canceled")
        await self._loop.create_future()

    # -- before the interruption -------------------------------------------------------------------------------------

    def _on_cancel(self) -> None:
        attempt = self._attempt
        self.replay.since = self._loop.time()
        if attempt.phase is Phase.RUNNING:
            attempt.phase = Phase.REPLAYING
            if self._status.is_in_saga and self._running_steps():
                # A step that is cut short may have a request on its way, which the undos would overtake.
                self._step_timer = self._loop.call_later(self._own.grace_s, self._end_grace_of_steps)
        if self._shields_once():
            # A clean-up must not overtake the effect. And if the function then returns, the task completes.
            self._once_timer = self._loop.call_later(ONCE_S, self._end_wait_for_once)
            self._warn_after(CLEANUP_S)
        elif self._shields_step():
            attempt.report_cancel()
        elif self.replay.unreached:
            # A cancel now would miss the ``finally`` blocks of each ``try`` that the replay has yet to enter.
            self.on_progress()
        elif self._is_between_calls:
            attempt.report_cancel()
            self.on_progress()
        else:
            attempt.interrupt("canceled")

    @property
    def _is_between_calls(self) -> bool:
        """Whether a cancel cannot reach the thread of a plain function, which may still return before its next call."""
        attempt = self._attempt
        is_canceled = self.replay.interruption == "canceled" and not self.replay.is_at_new_work
        return is_canceled and attempt.is_plain and not attempt.branches

    def _end_wait_for_once(self) -> None:
        if self._attempt.why is None:
            self._attempt.interrupt("canceled")
            self._own.cut_onces()

    def _end_grace_of_steps(self) -> None:
        is_waiting = self._shields_step()
        self._step_timer = None
        if is_waiting:
            self._warn_of_running_steps()
            self._end_replay()

    def _end_replay(self) -> None:
        if self._shields_once() or self._shields_step():
            # Its end restarts the timer.
            return
        is_replaying = any(
            operation.name in self._status.outcomes or operation.is_held_back or operation.is_fast_forward
            for operation in self._attempt.branches
            if not self._is_withheld(operation)
        )
        has_time = self._loop.time() < self.replay.deadline
        if self.replay.is_at_new_work and is_replaying and has_time:
            # One branch has arrived, but another may not have entered its ``try`` yet.
            self.on_progress()
        else:
            self._attempt.interrupt(self.replay.interruption)

    def _is_withheld(self, operation: Operation) -> bool:
        attempt = self._attempt
        return attempt.why is None and self.replay.withholds(operation, self._status, attempt.calls.position)

    def _shields_once(self) -> bool:
        """Return whether a cancel waits for a ``once``. Without its result, the clean-up could not undo its effect."""
        calls = self._attempt.branches
        return self._attempt.why is None and any(call.has_run_once and not self._is_withheld(call) for call in calls)

    def _shields_step(self) -> bool:
        return self._step_timer is not None and self._attempt.why is None and bool(self._running_steps())

    def _skip(self) -> None:
        attempt = self._attempt
        # After a move or a change of owner, the function has no clean-up here that could be skipped.
        if attempt.phase is not Phase.SKIPPING_CLEANUP and attempt.why in (None, *WITH_CLEANUP):
            attempt.interrupt("canceled", is_forced=True)

    # -- after it ----------------------------------------------------------------------------------------------------

    def _count_idle_time(self) -> None:
        """Count the time outside of calls. A wait for an answer or a signal counts too: an ended task takes none."""
        attempt = self._attempt
        if self._idle_limit is None or attempt.phase is not Phase.CLEANING_UP:
            return
        status = self._status
        calls = (operation.name for operation in attempt.branches if operation.is_cleanup)
        if attempt.state.backoffs or any(
            name not in status.question_records.own and name not in status.inbox.waits for name in calls
        ):
            self._idle_limit.pause()
        elif not attempt.end.is_out_of_time:
            self._idle_limit.resume()

    def _warn_after(self, seconds: float, named: str = "") -> None:
        if self._warning_timer is not None:
            self._warning_timer.cancel()
        self._warning_timer = self._loop.call_later(seconds, self._warn, seconds, named)

    def _warn(self, pause_s: float, named: str) -> None:
        """Name the steps that delay the end, unless they were ``named`` last time. A later one may be what hangs."""
        names = shown_names(operation.name for operation in self._attempt.branches)
        if names and names != named:
            log.warning(
                "the task %s (%s) cannot finish its clean-up while %s runs, for up to an hour. Limit that "
                "step with `ctx.options(timeout=…)`, or end it with `task.cancel(force=True)`",
                self._status.id,
                self._status.task.name,
                names,
            )
        self._warn_after(2 * pause_s, names)

    def _lacks_majority(self) -> bool:
        is_waiting = any(operation.is_cleanup and operation.waits for operation in self._attempt.branches)
        return is_waiting and (self._own.journal.lacks_majority() or bool(self._status.submission.key_obstacle))

    def _on_time_over(self, was_cut_off: bool = False) -> None:
        """Stop waiting for an interrupted function, unless its clean-up was waiting for a majority."""
        is_cut_off = self._attempt.why in WITH_CLEANUP and self._lacks_majority()
        assert self._end_timer is not None
        self._end_timer.cancel()
        if is_cut_off or was_cut_off:
            # Without a majority the task cannot end, so giving up would only lose the clean-up. It gets one whole
            # period after the majority has returned.
            self._end_timer = self._loop.call_later(CLEANUP_S, self._on_time_over, is_cut_off)
        else:
            if any(operation.is_cleanup and operation.is_once for operation in self._attempt.branches):
                # It has had its hour.
                self._own.cut_onces()
            self._attempt.give_up()

    def _stop_timers(self) -> None:
        if self._end_timer is not None:
            self._end_timer.cancel()
        if self._idle_limit is not None:
            self._idle_limit.pause()
