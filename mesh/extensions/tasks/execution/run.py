"""Runs one task on the node that owns it: takes it over, makes its attempts, and records its outcome.

The last entry of a run is ``Ended``, or ``Released`` if another owner is to continue. A run whose task another node has
taken over writes neither, nor does one whose node stops while the task is parked.
"""

import asyncio
import dataclasses
from collections.abc import Awaitable, Sequence
from shlex import quote
from typing import Any

from msgspec import Raw
from msgspec.structs import replace

from gossamer.crdt.typed.plain import SCALARS
from gossamer.mesh.base.errors import Closed
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.function_threads import HERE
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused
from gossamer.mesh.extensions.agents.task_function import RETRIES, TaskFunction, choose
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable, UnknownRecord
from gossamer.mesh.extensions.tasks.execution import end_notes
from gossamer.mesh.extensions.tasks.execution.arguments import read_arguments
from gossamer.mesh.extensions.tasks.execution.attempt import SLOW_WRITE_S, UNWIND_S, RunningAttempt
from gossamer.mesh.extensions.tasks.execution.children import BACKOFF_STREAM, Children, EngineAccess
from gossamer.mesh.extensions.tasks.execution.cleanup import CLEANUP_S
from gossamer.mesh.extensions.tasks.execution.context import TaskContext
from gossamer.mesh.extensions.tasks.execution.dry_run import SECOND_REPLAY_S, may_pass_added_steps
from gossamer.mesh.extensions.tasks.execution.ownership import ONCE_S, Ownership
from gossamer.mesh.extensions.tasks.execution.parking import Parking
from gossamer.mesh.extensions.tasks.execution.remote_work import follow_former_owners
from gossamer.mesh.extensions.tasks.execution.replay import RETRY_MAX_S, STEP_CHARS_MAX, bounded_names
from gossamer.mesh.extensions.tasks.execution.step_options import UNDO_RETRY_S
from gossamer.mesh.extensions.tasks.execution.takeover import Quarantine, grace_left_s, is_suspect, may_be_blocked
from gossamer.mesh.extensions.tasks.execution.tracebacks import log_fields, traceback_of
from gossamer.mesh.extensions.tasks.journal import failures, values
from gossamer.mesh.extensions.tasks.journal.entries import (
    AttemptFailed,
    BackingOff,
    Busy,
    Defaulted,
    Ended,
    Filled,
    Parked,
    Released,
    Started,
    StateChanged,
    StepFailed,
)
from gossamer.mesh.extensions.tasks.journal.errors import HOW_TO_RESOLVE, Fatal, UnfitValue
from gossamer.mesh.extensions.tasks.journal.large_values import large_of
from gossamer.mesh.extensions.tasks.journal.logs import audit_end, log_end, warn_once
from gossamer.mesh.extensions.tasks.journal.operation_names import NAMES_SHOWN, shown_names
from gossamer.mesh.extensions.tasks.journal.refusals import compensations
from gossamer.mesh.extensions.tasks.journal.spans import task_span
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.submission import encoded
from gossamer.mesh.extensions.tasks.journal.timeline import NODE_IS_LEAVING
from gossamer.mesh.extensions.tasks.journal.wire import Offer
from gossamer.mesh.extensions.tasks.scheduling.decisions import SKIPPED, canceled
from gossamer.mesh.messaging.content.part import is_parts
from gossamer.transport.backoff import pause_after
from gossamer.transport.identity import NodeId

WATCH_AFTER_S = 0.05  # a task that runs longer sends its start and listens for commands; a shorter one saves that
OTHER_CODE_S = 30.0  # until a task is offered again if the code does not fit it; doubled with each release
OTHER_CODE_MAX_S = 3600.0
REOPEN_S = 1.0  # between tries to read a journal whose keepers are unreachable
QUARANTINE_REOPEN_S = 10.0  # a task that waits for its turn notices a cancel after this time
REASON_CHARS_MAX = 3000  # length of the reason for a release, which may quote the application's data
REJECTED_WITHIN_MS = 30_000  # a task that has waited longer may have been valid for the code of its time

# Reasons for a release, as users see them.
MAJORITY_LOST = "its node lost the majority"
HELD_UP = "it is replayed, since it was held up"
SECOND_REPLAY = "it is replayed once more, to find the arguments that vary between runs"


log = escaping_logger("gossamer.tasks")


class TaskRun:
    """One period in which this node owns a task.

    ``functions`` are the versions that the agent has of the task. ``me`` is this node's id as text.
    """

    def __init__(
        self,
        node: CoreNode,
        context: Context,
        engine: EngineAccess,
        own: Ownership,
        functions: Sequence[TaskFunction],
        offer: Offer,
        me: str,
    ) -> None:
        self._node = node
        self._context = context
        self._engine = engine
        self._journal = own.journal
        self._functions = functions
        self._me = me
        self.own = own
        self.offer = offer
        self.metrics = engine.metrics.functions.of(offer.namespace, offer.name)
        self.attempt: RunningAttempt | None = None  # while the function runs
        self.bug: Exception | None = None  # an internal error that has ended the run
        self._children: Children | None = None
        self._task: asyncio.Task[Any] | None = None  # the one that runs ``execute``
        self._watch_timer: asyncio.TimerHandle | None = None
        self._parking = Parking(own)
        self._parked: Parked | None = None  # how the task was waiting when this node began to stop
        self._is_cut_off = False
        self._is_finishing = False
        self._needs_cleanup = False  # the last attempt timed out, and the steps in its ``finally`` blocks did not run

    @property
    def status(self) -> Status:
        return self._journal.status

    @property
    def _is_cancel_requested(self) -> bool:
        return self.status.request.do == "cancel"

    def _is_leaving_or_canceled(self) -> bool:
        return self.own.is_leaving or self._is_cancel_requested

    def children(self) -> Children:
        """Return the children of the task. Most tasks have none, so the object is created at first use."""
        if self._children is None:
            self._children = Children(self._engine, self._context, self.own)
        return self._children

    async def execute(self, quarantine: Quarantine, *, is_granted: bool, is_own_offer: bool) -> None:
        """Own the task until it ends or moves.

        ``is_granted`` means that the offer brought the whole journal and its first ballot, so that it needs no read and
        no claim. ``is_own_offer`` means that this node is also the coordinator of the task.
        """
        HERE.set(self._node)
        self._task = asyncio.current_task()
        journal = self._journal
        journal.attach(self)
        # A task that kills its nodes is stopped by counting their deaths, so another node must know of each start. A
        # coordinator remembers its grant, unless it dies with this node.
        must_record_start = not is_granted or is_own_offer
        try:
            if is_granted or await self._may_take_over(quarantine):
                with task_span(self._context.spans, journal):
                    await self._take_over(must_record_start=must_record_start)
            else:
                # The offer may be due to a head that lags behind the entries. It would then be repeated for ever.
                await self._wait_for_keepers(journal.update_head())
        except UnknownRecord, Closed:
            pass  # the task was removed, or this node stops
        except asyncio.CancelledError:
            # A run that loses its journal cancels itself. Any other cancel belongs to the caller.
            if not journal.is_lost:
                raise
        except Exception as bug:  # noqa: BLE001 - the task fails with it
            self.bug = bug
        finally:
            journal.close()
            quarantine.leave(self.own)
            if self._children is not None:
                self._children.close()
            self.own.give_slot()
            self._cancel_watch_timer()

    async def _may_take_over(self, quarantine: Quarantine) -> bool:
        """Open the journal, and wait as ``takeover`` describes. Return False to leave the task to its coordinator."""
        own = self.own
        while await self._open():
            if may_be_blocked(self.status, self.offer.cause):
                _, owner = self.status.epoch
                if owner != self._me and not await self._is_owner_lost(NodeId.parse(owner)):
                    return False
            if not is_suspect(self.status, self.offer.cause):
                return True
            quarantine.join(own)
            if quarantine.has_turn(own):
                return True
            own.give_slot()
            await own.wait(lambda: own.is_leaving or quarantine.has_turn(own), QUARANTINE_REOPEN_S)
            if own.is_leaving:
                return False
        return False

    async def _is_owner_lost(self, owner: NodeId) -> bool:
        """Wait for a silent owner, and return whether the task still needs another one."""
        own = self.own
        context = self._context
        left_s = grace_left_s(context, owner)
        if not left_s:
            return not context.is_present(owner)
        own.give_slot()
        await own.wait(lambda: own.is_leaving or not grace_left_s(context, owner), left_s)
        return not own.is_leaving and not context.is_present(owner) and await self._open()

    async def _open(self) -> bool:
        """Read the journal, and return whether this node should take the task over."""
        while True:
            try:
                await self._wait_for_keepers(self._journal.open())
                break
            except KeepersUnreachable:
                self.own.give_slot()
                if await self.own.wait(lambda: self.own.is_leaving, REOPEN_S):
                    return False
        status = self.status
        if status.is_finished or status.state == "failed":
            return False
        # An offer may arrive late. It must not displace an owner that has started since it was made.
        epoch, owner = status.epoch
        has_other_owner = epoch >= self.offer.epoch and owner != self._me and not status.left
        return status.retry.is_pending or not has_other_owner

    async def _take_over(self, *, must_record_start: bool) -> None:
        """Check the arguments, record the start, make the attempts, and write the last entry."""
        # The journal decides the version, since the task may have started with one after the offer was made.
        version = self.status.version
        function = choose(self._functions, version or None, has_started=self.status.starts > 0 or version == "")
        if function is None:
            return
        self._journal.is_exclusive = function.exclusive
        if self.status.task.role == "undo" and function.retries == RETRIES:
            # An undo persists also if it calls its service outside of steps.
            function = dataclasses.replace(function, retries=round(UNDO_RETRY_S / RETRY_MAX_S))
        try:
            recorded = await self._load(self._stored_arguments())
            defaults = (
                None if self.status.submission.defaults is None else await self._load(self.status.submission.defaults)
            )
            filled = read_arguments(function, recorded, defaults, self.status.call_records)
        except Fatal as expired:
            await self._finish(self._failed(expired))
            return
        except (ArgumentsRefused, values.ValueUnfit) as refusal:
            await self._finish(self._refuse(refusal, function))
            return
        await self._record_start(function, must_wait=must_record_start)
        if filled.defaults is not None:
            self._journal.add(Defaulted(Raw(filled.defaults)))
        if filled.is_filled:
            # A default factory may give another value in each run. A ``once`` that is named after it would run twice.
            await self._wait_for_keepers(self._journal.write(Filled("", Raw(filled.encoded))))
        if not self.status.is_bare and self.status.child_records:
            self.children().watch_all()
        follow_former_owners(self.own)
        if self.offer.is_takeover:
            self.own.on_takeover()
        last_entry = await self._make_attempts(function, filled.encoded)
        parked = self._parked
        is_unchanged = parked is not None and parked.after == self.status.count and self._journal.is_idle
        if not is_unchanged or last_entry != Released(NODE_IS_LEAVING):
            await self._finish(last_entry)
        elif self.status.owner.parked is None:
            await self._wait_for_keepers(self._journal.write(parked, decision=True))

    def _stored_arguments(self) -> Raw:
        """Return the arguments as an earlier owner has completed them, or else as they were submitted."""
        status = self.status
        if status.is_bare:
            return status.task.stored
        return status.operations.filled.get("", status.task.stored)

    async def _record_start(self, function: TaskFunction, *, must_wait: bool) -> None:
        """Begin a new epoch with this node as the owner."""
        if self.offer.cause in ("closed", "lost"):
            # The task may have killed its last owner, and may kill this process too. If both are keepers, no majority
            # would be left to record that the task has failed.
            await self._journal.replace_dead_keepers()
        if self.status.retry.is_pending and (warning := self.status.call_records.retry_warning()):
            log.warning("the task %s (%s) is retried: %s", self.status.id, function.name, warning)
        last_epoch, _ = self.status.epoch
        self.own.epoch = last_epoch + 1
        started = Started(
            at_ms=self._context.now_ms(),
            cause=self.offer.cause,
            version=function.version,
            epoch=self.own.epoch,
            node=self._me,
            code=function.code.text,
            tree=function.code.tree,
            keep_ms=function.offer.keep_ms,
        )
        # The epoch of an exclusive task is a fencing token. Until a majority has it, another owner could get it too.
        if must_wait or function.exclusive:
            # The answer to a write shows what others have written, so only a slow write needs a watch beside it.
            self._watch_after(SLOW_WRITE_S)
            await self._wait_for_keepers(self._journal.write(started))
            self._watch_after(WATCH_AFTER_S)
            if self.status.outcomes:
                await self._wait_for_keepers(self.own.preload())
        else:
            self._journal.defer(started)
            self._watch_after(WATCH_AFTER_S)

    def _watch_after(self, seconds: float) -> None:
        self._cancel_watch_timer()
        self._watch_timer = asyncio.get_running_loop().call_later(seconds, self._journal.watch)

    def _cancel_watch_timer(self) -> None:
        if self._watch_timer is not None:
            self._watch_timer.cancel()

    async def _load(self, stored: Raw) -> bytes:
        if large_of(stored) is None:
            return bytes(stored)
        return await self._wait_for_keepers(self.own.load(stored))

    async def _wait_for_keepers[T](self, work: Awaitable[T]) -> T:
        """Return the result of a read or write, and give the slot back if that is slow."""
        # Otherwise tasks whose keepers are unreachable would fill all slots, and block the tasks that could run.
        timer = asyncio.get_running_loop().call_later(SLOW_WRITE_S, self.own.give_slot)
        try:
            return await work
        finally:
            timer.cancel()

    async def _finish(self, entry: Ended | Released) -> None:
        """Write the last entry. The run lasts until a majority has it, since it may have to be sent again."""
        self._is_finishing = True
        self.own.flush_reports()
        if self._children is not None or self.status.attached:
            if isinstance(entry, Ended):
                # The children come first: once the task has ended, no next owner would cancel them after a crash.
                self.own.give_slot()
                await self.children().cancel_open(entry)
            self.children().close()
        # The answer to the write below shows what others have written.
        self._cancel_watch_timer()
        if isinstance(entry, Released):
            entry = replace(entry, at_ms=self._context.now_ms())
        elif entry.state == "failed":
            # Another node counts ``keep`` from this time. A wrong clock here must not shorten the time for a retry.
            entry = replace(entry, at_ms=await self.own.clock.now_ms())
        if self.own.onces or self.own.threads:
            entry = await self._outlast_work(entry)
        await self._write_end(entry)

    async def _outlast_work(self, end: Ended | Released) -> Ended | Released:
        """Wait for the work that has outlived its call, and return the last entry. Callers see a failure meanwhile.

        No undo may overtake the effect of a ``once`` or a thread, and a retry or the next owner needs the outcome.
        """
        own = self.own
        status = self.status
        is_complete = isinstance(end, Ended) and end.state == "completed"
        if is_complete and not status.task.role:
            return end
        awaits_threads = own.awaits_threads or (isinstance(end, Ended) and status.is_in_saga)

        def is_over() -> bool:
            has_work = own.onces or (awaits_threads and own.threads)
            return not has_work or own.has_cut_onces or self.status.request.is_forced

        own.give_slot()
        # The thread of a plain function only has to unwind, which is not worth a second entry.
        if not await own.wait(is_over, UNWIND_S):
            # The retry of a parent continues a child as soon as that shows its end.
            if isinstance(end, Ended) and not (is_complete or self.status.is_over or self.status.request.is_resumable):
                await self._write_end(replace(end, is_cleaning_up=True))
                end = end if end.state == "canceled" else Ended("failed", end.at_ms)
            self._journal.watch()
            if not await own.wait(is_over, ONCE_S):
                log.warning("the task %s ceases to wait for a `once` or a thread after an hour", self.status.id)
        own.cut_onces()
        return end

    async def _show_end(self) -> None:
        """End a canceled task for its callers if its clean-up takes long, since they should not wait for that."""
        await asyncio.sleep(CLEANUP_S)
        # A majority confirms this owner first, since the cancel of a child cannot be undone.
        await self._journal.write(None, decision=True)
        if self.attempt is None or self.attempt.is_closed or self.status.is_over or self.status.request.is_resumable:
            return
        end = replace(canceled(self.status.request.by, self._context.now_ms()), is_cleaning_up=True)
        await self._engine.cancel_children(self.status, end)
        if not self._is_finishing:
            await self._write_end(end)

    async def _write_end(self, entry: Ended | Released) -> None:
        was_over = self.status.is_over
        try:
            written = self._journal.write(entry, decision=True)
        except UnfitValue as too_large:
            entry = self._failed(too_large)
            written = self._journal.write(entry, decision=True)
        await self._wait_for_keepers(written)
        if isinstance(entry, Ended):
            if not was_over:
                self.metrics.ends[entry.state] += 1
                audit_end(AuditExtension.of(self._context.node), self.status, entry)
            # An end with a traceback was logged by ``_judge_failure``.
            if not entry.traceback and (entry.error or not was_over):
                log_end(self.status, entry)

    # -- attempts ----------------------------------------------------------------------------------------------------

    async def _make_attempts(self, function: TaskFunction, arguments: bytes) -> Ended | Released:
        """Call the function until no further attempt is due on this node, and return the last entry of the run."""
        failed = self.status.retry.requested_pause
        while True:
            if failed is not None:
                await self._back_off(failed)
                if self._is_cancel_requested and not self._needs_cleanup:
                    return canceled(self.status.request.by, self._context.now_ms())
                if self.own.is_leaving:
                    return Released(NODE_IS_LEAVING)
                self._journal.add(StateChanged("processing"))
            verdict = await self._attempt(function, arguments)
            if not isinstance(verdict, AttemptFailed):
                return verdict
            failed = verdict
            if failed.is_pause_requested:
                # The next owner keeps this pause too, so a wrong clock here must not enter its times.
                now_ms = await self.own.clock.now_ms()
                failed = replace(failed, at_ms=now_ms, next_ms=now_ms + failed.next_ms - failed.at_ms)
            await self._wait_for_keepers(self.own.write(failed))
            self.metrics.retries += 1

    async def _attempt(
        self, function: TaskFunction, arguments: bytes, first: RunningAttempt | None = None
    ) -> AttemptFailed | Ended | Released:
        """Call the function once, and return what that means for the task. ``first`` is as for ``RunningAttempt``."""
        own = self.own
        checkpoint = None if self.status.is_bare else self.status.checkpoint.stored
        try:
            restored = None if checkpoint is None else values.decode(await self._load(checkpoint))
        except Fatal as expired:
            return self._failed(expired)
        own.request_slot()
        await own.wait_for_slot(self._is_leaving_or_canceled)
        if own.is_leaving and not self._is_cancel_requested:
            return Released(NODE_IS_LEAVING)
        if self.status.request.is_forced:
            return canceled(self.status.request.by, self._context.now_ms(), SKIPPED)
        # A canceled task is replayed only for its ``finally`` blocks. Its end must not wait for other tasks.
        own.request_slot(force=True)
        may_pass = await may_pass_added_steps(function, arguments, own, type(self._node))
        attempt = RunningAttempt(
            own,
            function.timeout,
            function.stalled,
            retries=function.retries,
            code=function.code,
            run=self,
            first=first,
        )
        if may_pass:
            attempt.calls.position.passes_last_outcome = True
        self.attempt = attempt
        context = TaskContext(attempt, self.children, restored)
        began = self._context.clock()
        try:
            # Each attempt decodes its own arguments, since the last one may have changed them in place.
            named = function.parameters.read(values.decode(arguments), context)
            main = await attempt.run(function.call, named)
        finally:
            self.metrics.processing_time.observe(self._context.clock() - began)
            self.attempt = None
            self._parking.cancel()
            own.notify()
        if attempt.why == "fenced" or self._journal.is_lost:
            # This node may write no more, and a write to a lost journal would never return.
            raise asyncio.CancelledError
        if attempt.has_calls and attempt.calls.replay_check.differences and attempt.why != "canceled":
            return await self._release_for_differences(attempt)
        if attempt.cleanup.replay.needs_second(attempt.why, self.status):
            return await self._attempt(function, arguments, attempt)
        if first is not None and attempt.why != "moved":
            attempt.end.cleanups += first.end.cleanups
            attempt.end.interrupted = first.end.interrupted
            return self._canceled(attempt, end_notes.note_of_both(first, attempt))
        skipped = attempt.calls.replay_check.describe_skipped() if attempt.why is None and attempt.has_calls else ""
        if skipped:
            log.warning("in the task %s (%s), %s. Check its effect", self.status.id, function.name, skipped)
        return self._judge(function, attempt, main)

    async def _release_for_differences(self, attempt: RunningAttempt) -> Released:
        """Hold a task whose replay differs from its recorded calls, or have it replayed a second time."""
        check = attempt.calls.replay_check
        if check.decision_reason:
            return replace(self._release_until("a decision", f"it is held: {check.decision_reason}"), is_held=True)
        if not check.is_certain:
            if not self.own.threads:
                # None of the task's code runs until the second replay, so a crash meanwhile must not count against it.
                self.own.add(Busy(False))
                self.own.add(BackingOff(True))
            self.own.give_slot()
            await self.own.wait(lambda: self.own.is_leaving, SECOND_REPLAY_S)
            return Released(NODE_IS_LEAVING if self.own.is_leaving else SECOND_REPLAY)
        reason = (
            f"it is held, and waits for fitting code: {check.summary}. Deploy code that makes the recorded calls, or "
            f"cancel the task. `gossamer task resolve {self.status.id} --accept` continues it with this code: recorded "
            "calls keep their outcomes, and new ones run"
        )
        if check.has_other_data:
            reason += ". If a question shows live values, read them in a step, so that each replay has the same ones"
        if check.failed_once:
            command = f"gossamer task resolve {self.status.id} {quote(check.failed_once):.200} --run-again"
            reason += (
                f". A `once` without a result then fails it again, and `{command}` runs that with the new arguments"
            )
        return replace(self._release_for_other_code(reason), is_held=True)

    async def _back_off(self, failed: AttemptFailed) -> None:
        """Wait until the next attempt is due, or the task has to end or move."""
        own = self.own
        own.give_slot()
        now_ms = await own.clock.now_ms(failed.at_ms, self.status.id) if failed.is_pause_requested else own.wall_ms()
        # An earlier owner may have begun the pause, with a clock that was ahead.
        pause_s = (failed.next_ms - max(failed.at_ms, now_ms)) / 1000
        await own.wait(self._is_leaving_or_canceled, pause_s)
        # A thread cannot be cancelled. Without this wait the next attempt would run beside the rest of the last one.
        await own.wait(lambda: self._is_leaving_or_canceled() or not own.threads, CLEANUP_S)

    # -- verdicts ----------------------------------------------------------------------------------------------------

    def _judge(
        self, function: TaskFunction, attempt: RunningAttempt, main: asyncio.Task[Any]
    ) -> AttemptFailed | Ended | Released:
        """Return the entry that follows from an attempt. ``main`` has called its function."""
        now_ms = self._context.now_ms()
        # Interruptions come first: a function may catch the cancel, and what it returns then is not a result.
        if attempt.why == "canceled":
            return self._canceled(attempt, end_notes.cleanup_note(attempt))
        if attempt.end.unfit:
            return self._release_for_other_code(attempt.end.unfit)
        if attempt.why == "moved":
            if self._is_cut_off:
                return Released(MAJORITY_LOST)
            return Released(NODE_IS_LEAVING if self.own.is_leaving else HELD_UP)
        error = _error_of(attempt, main)
        if error is None:
            result = main.result()
            result, places = values.without_errors(result) if values.is_outcomes(result) else (result, ())
            try:
                stored = Raw(encoded(result, "the result of the task"))
                if not places:
                    _check_result(function, result)
                return Ended("completed", now_ms, stored, is_parts=is_parts(result), error_places=places)
            except UnfitValue as unfit:
                error = unfit
        # An attempt that times out leaves the steps in its ``finally`` blocks to the next one. So a cancel needs that
        # next attempt, or the clean-up would never run.
        self._needs_cleanup = attempt.why == "timeout" and self.status.tries < function.retries
        if self._is_cancel_requested and not self._needs_cleanup:
            return self._canceled(attempt, end_notes.cleanup_note(attempt) if attempt.cleanup.replay.unreached else "")
        return self._judge_failure(function, attempt, error, now_ms)

    def _judge_failure(
        self, function: TaskFunction, attempt: RunningAttempt, error: BaseException, now_ms: int
    ) -> AttemptFailed | Ended:
        """Decide whether ``error`` ends the task or only this attempt, and log it."""
        trace = traceback_of(error)
        handlers = self._handlers_of(attempt, error)
        reversals = [name for name in compensations(self.status) if name in handlers] if handlers else []
        # Another attempt would continue as if the earlier work still stood.
        retries = 0 if reversals else function.retries
        verdict = attempt.calls.errors.judge(
            error, self.status, retries=retries, now_ms=now_ms, rng=self._context.rng("tasks"), trace=trace
        )
        if not verdict.step:
            # A step has reported its own limit, which may have ended long before this replay.
            self.own.obey_rate_limit(error)
        if attempt.leases is not None:
            verdict = attempt.leases.judge(error, verdict)
        if not verdict.step and attempt.end.too_long is not None:
            verdict = replace(verdict, step=attempt.end.running_step[:STEP_CHARS_MAX])
        if isinstance(verdict, Ended) and attempt.why == "timeout":
            note = end_notes.cleanup_note(attempt)
            if note:
                verdict = replace(verdict, error=f"{verdict.error}; {note}")
        # The two lists share the space in the entry.
        verdict = replace(verdict, handlers=bounded_names([*verdict.clears, *handlers])[len(verdict.clears) :])
        if isinstance(verdict, Ended):
            verdict = replace(verdict, cleaned_up=shown_names([*reversals, *handlers]))
            if self.status.has_undos:
                verdict = replace(verdict, error=verdict.error.replace(HOW_TO_RESOLVE, ""))
        log.warning(
            "%s %s (%s) failed%s: %.300r\n%s",
            "the task" if isinstance(verdict, Ended) else "an attempt of the task",
            self.status.id,
            function.name,
            f" in {verdict.step!r}" if verdict.step else "",
            verdict.error,
            trace.rstrip(),
            extra=log_fields(error, verdict.error, trace.rstrip()),
        )
        return verdict

    def _handlers_of(self, attempt: RunningAttempt, error: BaseException) -> list[str]:
        """Return the calls that may have undone work after the error, also in a child that a retry continues."""
        status = self.status
        # If the function itself has raised it, any handler before its last ordinary call was for another error.
        origin = attempt.calls.errors.first_cause(error) or attempt.end.last_ordinary_call
        handlers = (name for name, number in attempt.end.handlers.items() if number > origin)
        names = [name for name in handlers if name in status.onces.begun or not status.has_failed(name)]
        names += [name for name, child in status.child_records.items() if child.end and child.end.has_cleaned_up]
        return [name for name in names if name not in status.question_records.own]

    def _canceled(self, attempt: RunningAttempt, note: str = "") -> Ended:
        """Return the end of a canceled task. It names each uncertain ``once``, whose effect a person has to check."""
        status = self.status
        uncertain = set(attempt.end.unsure)
        for name in status.onces.begun & status.outcomes.keys():
            entry = status.outcomes[name].entry
            if isinstance(entry, StepFailed) and entry.failure.text.startswith("Uncertain:"):
                uncertain.add(entry.name)
        notes = [note]
        notes += [f"the `once` {name!r:.200} may have had its effect" for name in sorted(uncertain)]
        text = "; ".join(note for note in notes[:NAMES_SHOWN] if note)
        end = canceled(status.request.by, self._context.now_ms(), text)
        end = replace(end, note=end_notes.interrupted_calls(attempt))
        if status.request.is_resumable:
            return replace(end, clears=bounded_names(attempt.end.cleanups))
        unfinished = end_notes.unfinished_cleanup(attempt)
        if unfinished is None or status.has_undos:
            return end
        return replace(end, clears=bounded_names(unfinished), has_open_cleanup=True)

    def _refuse(self, refusal: Exception, function: TaskFunction) -> Ended | Released:
        """Return the entry for a task whose arguments the function does not take."""
        status = self.status
        if status.starts:
            # Other code has taken them, and may have done a part of the work. A deploy must not end such a task.
            return self._release_for_other_code(f"the code here does not accept its arguments: {refusal}")
        now_ms = self._context.now_ms()
        keep_ms = function.offer.keep_ms
        _, _, message = failures.describe(refusal).text.partition(": ")
        # The arguments of an undo are older than its task.
        is_recent = now_ms - status.task.at_ms < REJECTED_WITHIN_MS and status.task.role != "undo"
        if is_recent and status.task.start_ms is None and not status.retry.count:
            return Ended("rejected", now_ms, error=message, keep_ms=keep_ms)
        # The code may have changed since the submission. Unlike a rejected task, a failed one can be retried.
        error = f"the code here does not take its arguments: {message}. Deploy code that does"
        return Ended("failed", now_ms, error=error, keep_ms=keep_ms)

    def _release_for_other_code(self, reason: str) -> Released:
        return self._release_until("a node with other code", reason)

    def _release_until(self, awaited: str, reason: str) -> Released:
        # All nodes may have this code. Without a delay they would pass the task around, and fill its journal.
        rng = self._context.rng(BACKOFF_STREAM)
        delay_s = pause_after(self.status.owner.releases + 1, OTHER_CODE_S, OTHER_CODE_MAX_S, rng)
        delay_ms = round(delay_s * 1000)
        # A lone surrogate in the application's text could not be stored.
        reason = reason.encode(errors="replace").decode()[:REASON_CHARS_MAX]
        log.warning("the task %s waits for %s: %s", self.status.id, awaited, reason)
        return Released(reason, next_ms=self._context.now_ms() + delay_ms, delay_ms=delay_ms)

    def _failed(self, error: Exception) -> Ended:
        return Ended("failed", self._context.now_ms(), error=failures.describe(error).text)

    # -- events from the attempt, the worker and the journal ---------------------------------------------------------

    def on_suspended(self, attempt: RunningAttempt) -> None:
        """React to an attempt in which some operations wait, and none computes."""
        self._parking.consider(attempt)

    def on_canceled(self) -> None:
        """React to the cancel of the task, which has reached the attempt."""
        self._journal.run_beside(self._show_end, "end of a canceled task")

    def update(self) -> None:
        """React to a new command, or to a change of the members."""
        if self.attempt is not None:
            if self._journal.is_exclusive and self._journal.lacks_majority():
                # The majority will choose another owner, and an exclusive task must not run on both.
                self._is_cut_off = True
                self.own.must_stop = True
            self.attempt.update()
        self.own.notify()

    def on_keeper_down(self) -> None:
        """Confirm this owner after a member has fallen silent."""
        # That member may be a keeper that continues the journal alone in a partition. Its provisional lines rank below
        # any later line of a majority, so one such line keeps them from displacing this owner amid a long step.
        if self.attempt is not None and self.own.has_slot and not self._journal.lacks_majority():
            self._journal.write(None)

    def is_idle(self) -> bool:
        """Return whether no attempt and no ``once`` is running."""
        return self.attempt is None and not self.own.onces

    def leave(self) -> None:
        """Release the task at its next safe point."""
        self.own.is_leaving = True
        self.update()

    def stop(self) -> None:
        """``leave``, since this node stops. A task that only waits is left parked instead."""
        if self.attempt is not None and not (self.own.is_leaving or self.own.onces):
            self._parked = self._parking.entry_for(self.attempt)
            if self._parked is not None:
                # It is at a safe point already.
                self.own.is_leaving = True
                self.attempt.interrupt("moved")
                return
        self.leave()

    def abort(self) -> None:
        """Release the task now."""
        self.leave()
        if self.attempt is not None:
            self.attempt.interrupt("moved")
        self.own.cut_onces()

    def on_unanimous(self) -> None:
        self.own.key.settle_if_uncontested()

    def on_conflict(self) -> None:
        """Release the task for a replay: the function has acted on outcomes that the majority has replaced."""
        if self.attempt is not None:
            self._is_cut_off = True
            self.attempt.interrupt("moved")
        else:
            self._journal.release(Released(MAJORITY_LOST))

    def on_lost(self, error: Exception | None) -> None:
        """End the run, since the journal takes no more writes. Without ``error``, another node owns the task."""
        if error is not None and not isinstance(error, UnknownRecord | Closed):
            self.bug = error
        if self.attempt is not None and not self.attempt.is_closed:
            self.attempt.interrupt("fenced")
        elif self._task is not None:
            # The run may be waiting for a write, which now stays pending for ever.
            self._task.cancel()


def _check_result(function: TaskFunction, result: Any) -> None:
    """Warn of a result that does not fit the return annotation."""
    if type(result) in SCALARS:
        return
    result_type = values.result_type(function.call)
    if result_type is Any:
        return
    try:
        values.encode(result, result_type)
    except values.ValueUnfit as unfit:
        # The task does not fail: its work is done, and a reader without the type gets the plain form.
        text = (
            "the result of the task %r does not match its return annotation, so a typed read changes or rejects it: %s"
        )
        warn_once(text, function.name, str(unfit))


def _error_of(attempt: RunningAttempt, main: asyncio.Task[Any]) -> BaseException | None:
    """Return why an attempt has failed, or None if ``main`` has its result."""
    # A timeout counts even if the function has caught its cancel, and has returned or raised something else.
    if attempt.end.too_long is not None:
        return attempt.end.too_long
    if attempt.end.error is not None:
        return attempt.end.error
    if main.cancelled():
        return asyncio.CancelledError("it cancelled itself")
    error = main.exception()
    if error is not None:
        return error
    # A step without ``await`` has never run. The task must not complete as if it had.
    return attempt.calls.forgotten.error() if attempt.has_calls else None
