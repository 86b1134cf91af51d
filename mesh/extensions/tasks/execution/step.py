"""``ctx.step`` and ``ctx.once``: tries a function and records its outcome, or replays that."""

import asyncio
import inspect
import weakref
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from math import inf
from types import GenericAlias
from typing import Any

from msgspec import Raw

from gossamer.crdt.typed.hints import is_unresolved
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.function_threads import call_as_simulated_process
from gossamer.mesh.extensions.agents.errors import NoProvider, ProvidersBusy
from gossamer.mesh.extensions.agents.waiting import CURRENT_TRY, CurrentTry
from gossamer.mesh.extensions.tasks.execution.attempt import STEP, UNWIND_S, RunningAttempt
from gossamer.mesh.extensions.tasks.execution.forgotten import is_unstarted
from gossamer.mesh.extensions.tasks.execution.operations import REFUSAL_CHARS_MAX, outcome_of, read_value, require_kind
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.remote_work import RemoteWork
from gossamer.mesh.extensions.tasks.execution.replay import Operation, bounded_names
from gossamer.mesh.extensions.tasks.execution.scheduler import Scope
from gossamer.mesh.extensions.tasks.execution.step_options import UNDO_RETRY_S, Policy
from gossamer.mesh.extensions.tasks.execution.step_process import StepProcess, pack
from gossamer.mesh.extensions.tasks.execution.tracebacks import log_fields, traceback_of
from gossamer.mesh.extensions.tasks.journal import failures, values
from gossamer.mesh.extensions.tasks.journal.entries import (
    Cleared,
    OnceStarted,
    Reading,
    StepCompleted,
    StepFailed,
    TryFailed,
)
from gossamer.mesh.extensions.tasks.journal.errors import NotAwaited, TookTooLong, Uncertain, UnfitValue
from gossamer.mesh.extensions.tasks.journal.logs import warn_once
from gossamer.mesh.extensions.tasks.journal.spans import step_span
from gossamer.mesh.extensions.tasks.journal.status import Outcome
from gossamer.mesh.messaging.content.received import follower
from gossamer.mesh.messaging.content.spans import Span
from gossamer.transport.tasks import OBSERVER, start_later

SCHEMA_BYTES_MAX = 16 << 10  # what fits beside the error of a ``once``; a larger schema is left out
# The methods in these modules return the type of ``returns=``, and ``call_each`` a list of that.
CALL_MODULES = ("gossamer.mesh.shared_methods", "gossamer.mesh.node", "gossamer.mesh.extensions.namespaces.namespace")
CONFIRM_AFTER_S = (0.1, 1.0, 1.0)  # a ``once`` whose start was committed longer ago asks the majority again

log = escaping_logger("gossamer.tasks")


def node_method(function: Callable[..., Any]) -> str:
    """Return the name of the method of a node or namespace that ``function`` is, or "" for any other function."""
    # The method of a blocking node is a ``partial`` too, which has the name of what it wraps.
    while isinstance(function, partial) and not hasattr(function, "__wrapped__"):
        function = function.func
    return getattr(function, "__name__", "") if getattr(function, "__module__", None) in CALL_MODULES else ""


class _Withdrawn(Exception):
    """Ends the call of a ``once`` that no provider has accepted. The task's function never sees it."""


class Step:
    """One call of ``step`` or ``once``. Only a ``once`` of ``node.call`` that ``has_undo`` can be withdrawn."""

    def __init__(
        self,
        attempt: RunningAttempt,
        operation: Operation,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        named: Mapping[str, Any],
        policy: Policy,
        has_undo: bool,
    ) -> None:
        self._attempt = attempt
        self._operation = operation
        self._name = operation.name
        self._policy = policy
        self._has_undo = has_undo
        self._arguments = arguments
        self._named = named
        self._wanted = values.result_type(function)
        if named.get("returns") is not None and getattr(function, "__module__", None) in CALL_MODULES:
            returns = named["returns"]
            self._wanted = GenericAlias(list, returns) if node_method(function) == "call_each" else returns
        if is_unresolved(self._wanted):
            warn_once(
                "the return annotation of %s is not defined at run time, so its result comes back as plain values; "
                "import the type at module level",
                getattr(function, "__qualname__", "a step"),
            )
        self._function = function
        self._reading: Reading = "strict"
        self._raw: bytes | None = None  # what the function returned in this call
        self._error: Exception | None = None  # or raised
        self._span: Span | None = None  # of its last try
        self._last_try: CurrentTry | None = None
        self._is_awaited = True  # the caller of a ``once`` still waits for its function,
        self._has_ended = False  # or that has ended
        self._note = ""  # for ``Uncertain``
        self._began_ms = 0  # start time of its last try
        self._duration_ms = 0

    async def result(self, *, is_once: bool) -> Any:
        """Run the step or replay it, and return its result or raise its error."""
        attempt = self._attempt
        operation = self._operation
        operation.is_step = True
        await require_kind(attempt, self._name, "step")
        # What has begun as a ``once`` must not run again, even if a deploy has made it a step since.
        is_once = is_once or self._name in attempt.status.onces.begun
        operation.passable_as = None if is_once else "step"
        operation.result_type = self._wanted
        if not is_once and self._is_outdated_handler():
            await attempt.write(
                operation, Cleared(self._name, "answer", f"{self._name} runs again, after further work")
            )
        outcome = await attempt.outcome(operation, self._run_once if is_once else self._run)
        entry = outcome.entry
        if isinstance(entry, StepCompleted | StepFailed) and not operation.names:
            attempt.calls.names.replayed(operation, entry.inner, attempt.status)
        if isinstance(entry, StepCompleted):
            try:
                value = await self._read(entry)
            except values.ValueUnfit as wrong:
                if self._name in attempt.status.onces.resolved:
                    # A person gave this result. The ``once`` becomes uncertain again, so that they can give another.
                    self._note = f"The result that was given for it was refused: {wrong}"[:REFUSAL_CHARS_MAX]
                    await attempt.write(operation, Cleared(self._name, "answer", self._note))
                    return await self.result(is_once=True)
                # An error would send the function down another path than before. So the task waits for other code.
                await attempt.stop_here(
                    unfit=f"the recorded result of the step {self._name!r} does not fit the code here: {wrong}"
                )
            await deliver(attempt, operation, outcome)
            return value
        error = self._error_of(outcome)
        try:
            await deliver(attempt, operation, outcome)
        finally:
            # A retry has to find this failure also if the branch is cancelled before it sees it.
            attempt.calls.errors.add(operation, error, "step")
        raise error

    def _is_outdated_handler(self) -> bool:
        """Whether the step has cleaned up after an earlier error, and the task has done further work since."""
        attempt = self._attempt
        position = attempt.status.operations.handlers.get(self._name)
        if position is None or self._name not in attempt.status.outcomes:
            return False
        return attempt.calls.position.seen > position or not attempt.calls.is_replaying

    async def _read(self, entry: StepCompleted) -> Any:
        """Decode the result, also in the first run, so that each run gets the same value. Raises ``ValueUnfit``."""
        attempt = self._attempt
        is_resolved = self._name in attempt.status.onces.resolved
        reading = entry.reading
        if not entry.at_ms and not is_resolved:
            # Only entries of format 2 have no time, and their results may not fit the annotation.
            reading = "unchecked"
        # A field with a default factory may be missing: a person has left it out, or a deploy has added it.
        if is_resolved or (self._raw is None and reading != "outcomes" and values.has_factories(self._wanted)):
            return await read_value(attempt, self._operation, entry.stored, self._wanted, reading)
        raw = self._raw
        if raw is None:
            raw = await attempt.load(self._operation, entry.stored)
        return values.decode_result(raw, self._wanted, reading)

    def _error_of(self, outcome: Outcome) -> BaseException:
        if self._error:
            return self._error
        if isinstance(outcome.entry, StepFailed):
            return failures.rebuild(outcome.entry.failure)
        return TimeoutError()

    async def _run(self) -> Outcome:
        """Try the function until it returns or has no try left, and record the outcome."""
        attempt = self._attempt
        operation = self._operation
        loop = asyncio.get_running_loop()
        persists = attempt.status.task.role == "undo" and not self._policy.has_own_tries
        began = loop.time()
        failed, last_try, first_ms, _ = attempt.status.operations.failed_tries.get(self._name, (0, None, 0, 0))
        if last_try is not None:
            now_ms = await attempt.own.clock.now_ms(first_ms, attempt.status.id)
            began = loop.time() - max(0, now_ms - first_ms) / 1000
            # An earlier attempt was interrupted, perhaps in its pause. The clock of its node may have been ahead, so
            # the rest is at most the whole pause.
            pause_ends_ms = last_try.at_ms + last_try.duration_ms + last_try.pause_ms
            left_ms = min(last_try.pause_ms, pause_ends_ms - now_ms)
            await self._pause(left_ms / 1000)
        while True:
            # The thread of an earlier try or attempt cannot be stopped, and a step must not run beside itself.
            if self._name in attempt.own.threads:
                await attempt.own.wait(lambda: self._name not in attempt.own.threads)
            if attempt.journal.is_exclusive:
                # Another node may have taken over unnoticed. An empty write proves that the majority follows this one.
                await attempt.write(operation, None)
                await attempt.safe_point(operation)
            await self._try()
            attempt.cleanup.on_try_ended()
            error = self._error
            if error is None:
                return await self._record()
            if persists:
                pause_s = self._pause_in_undo_s(error)
            else:
                pause_s = self._policy.pause_s(error, failed, attempt.retries, loop.time() - began, attempt.own.rng)
            if pause_s is None:
                return await self._record()
            failed += 1
            await self._record_failed_try(error, pause_s)
            await self._end_calls(error)
            attempt.calls.replay_check.expect_again(operation.names)
            attempt.calls.names.release(operation)
            # The limit has to last as long as this pause, or new tasks would use up the service before the next try.
            attempt.own.obey_rate_limit(error, is_retry=failed > 1)
            await self._pause(pause_s)

    def _pause_in_undo_s(self, error: Exception) -> float | None:
        """Return the pause before an undo's next try, or None. Time without a worker does not use up its period."""
        attempt = self._attempt
        failed, _, _, spent_ms = attempt.status.operations.failed_tries.get(self._name, (0, None, 0, 0))
        policy = replace(self._policy, retries=None, retry_for_s=UNDO_RETRY_S)
        return policy.pause_s(error, failed, attempt.retries, (spent_ms + self._duration_ms) / 1000, attempt.own.rng)

    async def _record_failed_try(self, error: Exception, pause_s: float) -> None:
        """Record a try, so that a restart resets neither the count of tries nor the pause."""
        self._log(error, f", and is tried again in {pause_s:g} s")
        # Another node may continue from these times, so a wrong clock here must not enter them.
        own = self._attempt.own
        offset_ms = await own.clock.now_ms() - own.wall_ms()
        entry = TryFailed(
            name=self._name,
            error=failures.describe(error).text,
            traceback=traceback_of(error),
            at_ms=self._began_ms + offset_ms,
            duration_ms=self._duration_ms,
            pause_ms=round(pause_s * 1000),
        )
        await self._attempt.written(self._operation, own.write(entry))

    async def _end_calls(self, error: Exception) -> None:
        """End the calls that a failed try of the step has left open, so that the next try does not run beside them.

        A ``once`` among them finishes first.
        """
        attempt = self._attempt
        step = self._operation

        def open_calls() -> list[Operation]:
            return [operation for operation in attempt.branches if operation.is_below(step)]

        while step.children and open_calls():
            await attempt.own.wait(lambda: not attempt.has_once_below(step))
            # Another ``once`` may have begun before this branch woke up.
            if attempt.has_once_below(step):
                continue
            abandoned = open_calls()
            for operation in abandoned:
                operation.is_abandoned = True
            for task in dict.fromkeys(attempt.branches[operation] for operation in abandoned):
                task.cancel()
            await attempt.own.wait(lambda: not open_calls(), UNWIND_S)
        # If the cancels that ended the try stayed on record, the next try would wait for them instead of running.
        for name in attempt.calls.errors.last_cancels(step, error):
            await attempt.write(step, Cleared(name, "cancel"))

    async def _pause(self, seconds: float) -> None:
        await self._attempt.back_off(self._operation, lambda: False, seconds)
        await self._attempt.safe_point(self._operation)

    def _log(self, error: Exception, suffix: str) -> None:
        task_id = self._attempt.status.id
        text = failures.describe(error).text
        trace = traceback_of(error).rstrip()
        extra = log_fields(error, text, trace, self._span)
        log.warning(
            "the step %.200r of the task %s raised %.300r%s\n%s", self._name, task_id, text, suffix, trace, extra=extra
        )

    async def _run_once(self) -> Outcome:
        """Call the function unless it may have run before, and record the outcome."""
        attempt = self._attempt
        operation = self._operation
        if self._policy.retry_for_s is not None:
            warn_once(
                "a `once` of the task %.200r ignores retry_for, since it is never tried again. Use a step if its "
                "function is idempotent, or else catch the errors after which nothing has run, and call `once` with "
                "a new name",
                attempt.status.task.name,
            )
        await attempt.wait_for_key(operation)
        # Only a majority can commit the start. And the timeout of an enclosing step waits for each running ``once``,
        # so new ones could put it off for ever.
        await attempt.back_off(operation, lambda: not attempt.journal.lacks_majority() and not operation.is_in_overdue)
        # An earlier attempt or try may have ceased to wait for it.
        await attempt.own.wait(lambda: self._name not in attempt.own.onces)
        if self._name in attempt.status.onces.begun:
            # A majority may hold a result that this node has not seen. Only without one is the step uncertain.
            await attempt.write(operation, None, decision=True)
            if self._name in attempt.status.outcomes:
                return attempt.status.outcomes[self._name]
        # That write has also applied a withdrawal that was under way.
        if self._name in attempt.status.onces.begun:
            self._error = Uncertain(self._name, self._note)
            return await self._record()
        await attempt.safe_point(operation)
        await self._start_once()
        while attempt.status.task.role == "undo" and self._is_call:
            error = self._error
            # No handler has run after these errors, so the call can be made again.
            if not isinstance(error, NoProvider | ProvidersBusy) or (pause_s := self._pause_in_undo_s(error)) is None:
                break
            await self._clear_start()
            await self._record_failed_try(error, pause_s)
            await self._pause(pause_s)
            await self._start_once()
        return await self._record()

    async def _start_once(self) -> None:
        """Commit the start of the ``once``, and call its function."""
        attempt = self._attempt
        operation = self._operation
        try:
            await self._commit_start()
        except asyncio.CancelledError:
            # The function was not called. If the start stayed on record, the next run would be uncertain for nothing.
            attempt.journal.write(Cleared(self._name, "start"))
            raise
        operation.is_once = True
        operation.has_run_once = True
        attempt.end.unsure.add(self._name)
        await self._wait_for_function()
        if isinstance(self._error, _Withdrawn):
            await self._clear_start()
            if self._is_canceled:
                await attempt.cleanup.stop_for_cancel()
            # The task moves here, and its next owner makes the call.
            await attempt.safe_point(operation)
            await self._start_once()

    async def _wait_for_function(self) -> None:
        """Run the function of a ``once`` in an asyncio task of its own, so that a cancel ends only this wait."""
        attempt = self._attempt
        running = start_later(self._try(), "once of a task", context=copy_context())
        attempt.own.onces[self._name] = running
        running.add_done_callback(self._on_function_ended)
        try:
            await asyncio.wait((running,))
            running.result()
        except asyncio.CancelledError:
            if self._can_be_handed_over():
                attempt.end.unsure.discard(self._name)
                attempt.journal.write(Cleared(self._name, "start"))
                raise
            if self._has_ended:
                self._record_unawaited(running)
            else:
                self._is_awaited = False
                attempt.own.hold_slot(self._name, running)
            raise

    def _on_function_ended(self, running: asyncio.Task[None]) -> None:
        own = self._attempt.own
        self._has_ended = True
        # The outcome is queued first, so that it precedes the entries of whatever waits for this ``once``.
        if not self._is_awaited:
            self._record_unawaited(running)
        own.onces.pop(self._name, None)
        own.notify()

    def _record_unawaited(self, running: asyncio.Task[None]) -> None:
        """Record the end of a ``once`` that has outlived its call. The next attempt or a retry gets that outcome."""
        attempt = self._attempt
        own = attempt.own
        self._operation.is_once = False
        if running.cancelled() or running.exception() is not None:
            text = "the `once` %.200r of the task %s was interrupted, and may have had its effect"
            log.warning(text, self._name, attempt.status.id)
            return
        attempt.end.unsure.discard(self._name)
        if self._raw is not None and not attempt.status.is_in_saga:
            text = "the `once` %.200r of the task %s has had its effect after the function ceased to wait for it"
            log.warning(text, self._name, attempt.status.id)
        if attempt.status.is_finished:
            return
        with suppress(UnfitValue):  # it stays uncertain
            if isinstance(self._error, _Withdrawn):
                own.write(Cleared(self._name, "start"))
            elif self._error is not None:
                own.write(self._failure(self._error))
            else:
                own.write(self._completion())

    @property
    def _is_call(self) -> bool:
        """Whether the function is ``node.call``. Any other may have had an effect before its call is refused."""
        return node_method(self._function) == "call"

    @property
    def _is_canceled(self) -> bool:
        return self._attempt.status.request.do == "cancel" and not self._operation.is_cleanup

    def _can_be_handed_over(self) -> bool:
        """Return whether a stop has interrupted this ``once`` while all providers were refusing its call."""
        attempt = self._attempt
        is_stopping = attempt.why == "moved" and attempt.own.has_cut_onces and attempt.status.request.do != "cancel"
        is_refused = self._is_call and self._last_try is not None and self._last_try.is_refused
        return is_stopping and is_refused and self._operation.parent is None and not self._operation.is_cleanup

    def should_withdraw(self) -> bool:
        """Return whether this ``once``, all of whose requests were refused, has to end now."""
        operation = self._operation
        if not operation.is_once or operation.is_called_by_once:
            return False
        if self._is_canceled or not operation.is_open:
            return self._has_undo
        # A call that is accepted during the grace period of a stop may not end in it. The last worker has to try.
        return self._attempt.own.has_successor and self._attempt.why is None

    async def _clear_start(self) -> None:
        """Record that the ``once`` has not run."""
        attempt = self._attempt
        operation = self._operation
        attempt.update()
        operation.is_once = False
        attempt.end.unsure.discard(self._name)
        attempt.own.notify()
        await attempt.write(operation, Cleared(self._name, "start"))
        # An interruption has waited until now, since a clean-up that makes this call would have found it uncertain.
        operation.has_run_once = False

    async def _commit_start(self) -> None:
        """Return when a majority holds the start, no later owner can miss it, and no cancel came before it."""
        attempt = self._attempt
        operation = self._operation
        loop = asyncio.get_running_loop()
        entry: OnceStarted | None = OnceStarted(self._name, attempt.own.wall_ms())
        for recent_s in CONFIRM_AFTER_S:
            began = loop.time()
            await attempt.write(operation, entry, decision=True)
            await attempt.resume(operation)
            if loop.time() - began < recent_s:
                break
            # During a freeze or a wait for a slot, another owner may have found the step uncertain and acted on that.
            # An empty write detects it. The rounds are limited, so that a slow link cannot prevent the step.
            entry = None
        if attempt.status.request.do == "cancel" and not (operation.is_cleanup or operation.is_called_by_once):
            attempt.update()
            await attempt.cleanup.stop_for_cancel()
        await attempt.check(operation)

    async def _try(self) -> None:
        """Call the function once, and set ``_raw`` or ``_error``. Raises ``CancelledError`` if it has no outcome."""
        attempt = self._attempt
        operation = self._operation
        task = asyncio.current_task()
        assert task is not None
        loop = task.get_loop()
        cancels_before = task.cancelling()
        self._error = None
        self._began_ms = attempt.own.wall_ms()
        operation.try_began = loop.time()
        operation.try_position = attempt.status.count
        operation.inner_order = None
        operation.is_cut_short = False
        operation.is_trying = True
        step_token = STEP.set(operation)
        self._last_try = self._new_try()
        operation.valid_try = self._last_try
        try_token = CURRENT_TRY.set(self._last_try)
        remote_work = RemoteWork(attempt.own, self._name)
        follower_token = follower.set(remote_work.follow)
        scope = Scope(attempt.scheduler, self._name)
        operation.scope = scope
        scope_token = OBSERVER.set(scope)
        try:
            with step_span(self._name, is_once=operation.is_once) as self._span:
                value = await self._call()
            if operation.to_await:
                await self._check_awaited()
            self._encode(value)
        except Exception as error:  # noqa: BLE001 - it is the step's outcome
            self._error = error
            operation.valid_try = None
            attempt.own.obey_rate_limit(error, is_retry=self._last_try.is_retry)
            attempt.clear_timeout(operation.inner_order, error)
        except asyncio.CancelledError as cancel:
            # This flag refuses all further calls of the step. After an interruption its clean-up may still make some.
            operation.is_cut_short = attempt.why is None
            operation.valid_try = None
            was_cancelled = task.cancelling() > 0
            if was_cancelled or self._attempt.is_ending or operation.is_in_ended_try:
                raise
            # The cancel came from inside the function. Without an outcome, a replay could take another path.
            self._error = self._error_for_inner_cancel(cancel)
        finally:
            scope.close()
            remote_work.close()
            operation.is_trying = False
            # The garbage collector may close the coroutine, in a context to which the tokens do not belong.
            with suppress(ValueError):
                STEP.reset(step_token)
                CURRENT_TRY.reset(try_token)
                follower.reset(follower_token)
                OBSERVER.reset(scope_token)
        self._duration_ms = round((loop.time() - operation.try_began) * 1000)
        if task.cancelling() > cancels_before and self._attempt.is_ending:
            # The function has caught the engine's cancel. Its fallback or partial result must not be replayed as done.
            raise asyncio.CancelledError("the attempt has ended, so the step's outcome is discarded")

    def _new_try(self) -> CurrentTry:
        operation = self._operation
        # Asyncio tasks that the step starts inherit its try. They must not keep the attempt in memory.
        attempt = weakref.ref(self._attempt)
        return CurrentTry(
            began=operation.try_began,
            timeout_s=self._policy.timeout_s or inf,
            is_retry=self._name in self._attempt.status.operations.failed_tries,
            # The timeout of an enclosing step waits for a ``once``.
            enclosing=None if operation.is_once else CURRENT_TRY.get(),
            on_provider_wait=partial(_on_provider_wait, attempt, self._name),
            on_all_refused=partial(_on_all_refused, weakref.ref(self)) if self._is_call else None,
        )

    def _encode(self, value: Any) -> None:
        """Encode what the function has returned. Raises ``UnfitValue``."""
        # Behind a `partial` or a callable object, programs expect plain values if the result misses its annotation.
        is_partial = isinstance(self._function, partial)  # ``inspect`` counts it as a routine
        is_hint = not is_partial and (inspect.isroutine(self._function) or inspect.isclass(self._function))
        is_once = self._operation.is_once
        encode = partial(values.encode_result, wanted=self._wanted, is_hint=is_hint, has_had_effect=is_once)
        try:
            result = values.encode_outcomes(value, encode) if values.is_outcomes(value) else encode(value)
        except values.ValueUnfit as wrong:
            raise UnfitValue(f"the result of the step {self._name!r}", str(wrong)) from None
        self._raw = result.raw
        self._reading = result.reading
        if result.complaint:
            text = "the result of %s is recorded, although its return annotation is wrong: %s"
            warn_once(text, getattr(self._function, "__qualname__", "a step"), result.complaint)

    def _error_for_inner_cancel(self, cancel: asyncio.CancelledError) -> Exception:
        text = "raised CancelledError, although it was not cancelled: something that it awaited was"
        is_once = self._operation.is_once
        error = Uncertain(self._name, f"It {text}") if is_once else RuntimeError(f"the step {self._name!r} {text}")
        error.__cause__ = cancel
        return error

    async def _call(self) -> Any:
        """Call the function, here or in a process."""
        function = self._function
        arguments = self._arguments
        named = self._named
        if not self._policy.has_process:
            return await self._within_timeout(self._attempt.call(self._name, function, arguments, named))
        call = partial(function, *arguments, **named)
        if self._attempt.own.is_simulated:
            # Arguments that no real process could get must not pass a test.
            pack(self._name, (arguments, named))
            return await self._within_timeout(call_as_simulated_process(call))
        process = StepProcess(self._name, call, is_once=self._operation.is_once)
        try:
            await process.start()
            return await self._within_timeout(process.result())
        finally:
            await process.close()

    async def _within_timeout(self, work: Awaitable[Any]) -> Any:
        """Return the result of ``work``. Raise ``TookTooLong`` at the step's timeout, or ``Uncertain`` for a ``once``.

        That holds also if the function catches the cancel, since what it then returns may be incomplete.
        """
        seconds = self._policy.timeout_s
        if seconds is None:
            return await work
        cause: BaseException | None = None
        try:
            # A fixed deadline would cut a ``once`` inside the step short, so ``_expire`` sets it.
            async with asyncio.timeout(None) as limit:
                expiry = start_later(self._expire(limit, asyncio.get_running_loop().time() + seconds), "step timeout")
                try:
                    value = await work
                finally:
                    expiry.cancel()
            if not limit.expired():
                return value
        except Exception as error:
            if not limit.expired():
                raise
            cause = error.__cause__ if isinstance(error, TimeoutError) else error
        self._operation.is_cut_short = True
        if self._operation.is_once:
            raise Uncertain(self._name, f"It ran longer than {seconds:g} s") from cause
        raise TookTooLong(f"the step {self._name!r} ran longer than {seconds:g} s") from cause

    async def _expire(self, limit: asyncio.Timeout, at: float) -> None:
        """End the try at the loop time ``at``. Each ``once`` that runs in it then finishes first, and none begins."""
        attempt = self._attempt
        operation = self._operation
        loop = asyncio.get_running_loop()
        await asyncio.sleep(at - loop.time())
        this_try = CURRENT_TRY.get()
        if this_try is not None and this_try.renewed is not None:
            await asyncio.sleep(this_try.renewed + this_try.timeout_s - loop.time())
        operation.is_overdue = True
        try:
            while attempt.has_once_below(operation):
                await attempt.own.wait(lambda: not attempt.has_once_below(operation))
            limit.reschedule(loop.time())
        finally:
            operation.is_overdue = False
            attempt.own.notify()

    async def _check_awaited(self) -> None:
        """Raise ``NotAwaited`` if the thread of a plain step has made calls of the context that never began."""
        # The thread may have handed them to the loop, where they need a turn to begin.
        await asyncio.sleep(0)
        forgotten = [call for call in self._operation.to_await if is_unstarted(call)]
        self._operation.to_await = []
        for call in forgotten:
            call.close()
        if forgotten:
            raise NotAwaited(f"the plain step {self._name!r} has called the context of an async task")

    async def _record(self) -> Outcome:
        """Write the result or the error of the last try as the outcome of the step."""
        attempt = self._attempt
        operation = self._operation
        # From here on a cancel does no harm: the write is queued before the next wait, and then continues by itself.
        operation.is_once = False
        attempt.end.unsure.discard(self._name)
        if operation.parent is not None:
            # The timeout or the next try of an enclosing step may be waiting for this ``once``.
            attempt.own.notify()
        if self._raw is not None:
            try:
                await attempt.write(operation, self._completion())
            except UnfitValue as error:
                self._error = UnfitValue(f"the result of the step {self._name!r}", error.rule)
                self._raw = None
        if self._error is not None:
            # Another branch may end the task during the write. A retry then has to clear this failure too.
            attempt.calls.errors.unseen[self._name] = None
            await attempt.write(operation, self._failure(self._error))
        return await outcome_of(attempt, operation)

    def _completion(self) -> StepCompleted:
        """Return the entry for the result. That of a ``once`` is also kept, in case the write fails."""
        assert self._raw is not None
        inner = bounded_names(self._operation.names)
        entry = StepCompleted(self._name, Raw(self._raw), inner, self._began_ms, self._duration_ms, self._reading)
        if self._name in self._attempt.status.onces.begun:
            self._attempt.own.keep_once_result(entry)
        return entry

    def _failure(self, error: Exception) -> StepFailed:
        """Log ``error``, and return its entry."""
        attempt = self._attempt
        operation = self._operation
        self._log(error, "")
        return StepFailed(
            name=self._name,
            failure=failures.describe(error),
            causes=attempt.calls.errors.causes(error, operation.names) if operation.names else (),
            inner=bounded_names(operation.names),
            at_ms=self._began_ms,
            duration_ms=self._duration_ms,
            traceback=traceback_of(error),
            returns=self._schema(),
        )

    def _schema(self) -> dict[str, Any] | None:
        """Return the schema of the result of a ``once``. The command that resolves it reads its argument by that."""
        if (
            self._name in self._attempt.status.onces.begun
            and self._wanted is not Any
            and not is_unresolved(self._wanted)
        ):
            with suppress(values.ValueUnfit):
                schema = values.answer_schema(self._wanted)
                return schema if len(values.encode(schema)) <= SCHEMA_BYTES_MAX else None
        return None


def _on_all_refused(reference: weakref.ref[Step]) -> None:
    step = reference()
    if step is not None and step.should_withdraw():
        raise _Withdrawn


def _on_provider_wait(reference: weakref.ref[RunningAttempt], step: str, seconds: float) -> None:
    attempt = reference()
    if attempt is not None and attempt.why is None:
        computing = (call.name for call in attempt.branches if not call.waits and not call.children)
        attempt.limits.excuse(step, seconds, computing)
