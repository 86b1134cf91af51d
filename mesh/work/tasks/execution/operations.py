"""The operations of a task's function: what each one records, and what it returns on replay."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from math import inf
from typing import Any

from msgspec import Raw

from mesh.base.loggers import escaping_logger
from mesh.base.values.hints import Unresolved
from mesh.messaging.content.part import is_parts
from mesh.messaging.content.spans import Span
from mesh.transport.tasks import start_later
from mesh.work.tasks.execution.attempt import STEP, Attempt
from mesh.work.tasks.execution.call_order import SCOPE
from mesh.work.tasks.execution.replay import Operation, bounded_names
from mesh.work.tasks.execution.step_options import Policy
from mesh.work.tasks.execution.tracebacks import log_fields, traceback_of
from mesh.work.tasks.journal import failures, values
from mesh.work.tasks.journal.entries import (
    Answered,
    AnswerSeen,
    Asked,
    Checkpoint,
    Cleared,
    Filled,
    OnceStarted,
    Reading,
    StepCompleted,
    StepFailed,
    TimedOut,
    TimerFired,
    TimerStarted,
    TryFailed,
)
from mesh.work.tasks.journal.errors import NotAwaited, TookTooLong, Uncertain, UnfitValue
from mesh.work.tasks.journal.spans import step_span
from mesh.work.tasks.journal.status import Outcome
from mesh.work.tasks.journal.submission import encoded

QUESTION_CHARS_MAX = 16_000  # a longer question with a name is cut
SCHEMA_BYTES_MAX = 16 << 10  # what fits beside the error of a ``once``; a larger schema is left out
SLEEP_RECORDED_S = 1.0  # a shorter sleep that is cut short begins anew
CALL_MODULES = ("mesh.shared_methods", "mesh.node", "mesh.namespace")  # their methods return the type of ``returns=``
CONFIRM_AFTER_S = (0.1, 1.0, 1.0)  # a ``once`` whose start was committed longer ago asks the majority again
KINDS = {StepCompleted: "step", StepFailed: "step", Answered: "question", TimedOut: "question"}

log = escaping_logger("gossamer.tasks")


@lru_cache(256)
def _warn_unresolved(function: str) -> None:
    log.warning(
        "the return annotation of %s is not defined at run time, so its result comes back as plain values; "
        "import the type where the module begins",
        function,
    )


@lru_cache(256)
def _warn_of_annotation(function: str, complaint: str) -> None:
    log.warning("the result of %s is recorded, although its return annotation is wrong: %s", function, complaint)


class Step:
    """One call of ``step`` or ``once``."""

    def __init__(
        self,
        attempt: Attempt,
        operation: Operation,
        function: Callable[..., Any],
        arguments: Sequence[Any],
        named: Mapping[str, Any],
        policy: Policy,
    ) -> None:
        self._attempt, self._operation, self._name, self._policy = attempt, operation, operation.name, policy
        self._call = partial(attempt.call, operation.name, function, arguments, named)
        self._wanted = values.result_type(function)
        if named.get("returns") is not None and getattr(function, "__module__", None) in CALL_MODULES:
            self._wanted = named["returns"]
        if self._wanted is Unresolved:
            _warn_unresolved(getattr(function, "__qualname__", "a step"))
        self._function = function
        self._reading: Reading = "strict"
        self._raw: bytes | None = None  # what the function returned in this call
        self._error: Exception | None = None  # or raised
        self._span: Span | None = None  # of its last try
        self._note = ""  # for ``Uncertain``
        self._stale_cancels = 0  # before Python 3.13 a failed ``TaskGroup`` may leave its cancel counted
        self._began_ms = self._duration_ms = 0  # of its last try

    async def result(self, *, is_once: bool) -> Any:
        """Run it, or replay it."""
        attempt, operation = self._attempt, self._operation
        await require_kind(attempt, self._name, "step")
        is_once = is_once or self._name in attempt.status.begun  # also if the code has made it a step since
        outcome = await attempt.outcome(operation, self._run_once if is_once else self._run)
        entry = outcome.entry
        if isinstance(entry, StepCompleted | StepFailed) and not operation.names:
            attempt.names.replayed(operation, entry.inner, attempt.status)
        if isinstance(entry, StepCompleted):
            reading = entry.reading
            if not entry.at_ms and self._name not in attempt.status.resolved:
                reading = "unchecked"  # only 0.2 recorded no time, and it recorded a result whatever its annotation
            try:
                # Since it was recorded, its type may have got a field with a factory.
                if self._name in attempt.status.resolved or (self._raw is None and values.has_factories(self._wanted)):
                    value = await _read_value(attempt, operation, entry.stored, self._wanted, reading)
                else:
                    raw = await attempt.load(operation, entry.stored) if self._raw is None else self._raw
                    value = values.decode_result(raw, self._wanted, reading)
            except values.ValueUnfit as wrong:
                if self._name in attempt.status.resolved:
                    self._note = f"The result that was given for it was refused: {wrong}"[:1000]
                    await attempt.write(operation, Cleared(self._name, "answer", self._note))
                    return await self.result(is_once=True)
                attempt.unfit = f"the recorded result of the step {self._name!r} does not fit the code here: {wrong}"
                await attempt.stop_here("moved")
            await attempt.deliver(operation, outcome)
            return value
        error = self._error or (failures.rebuild(entry.failure) if isinstance(entry, StepFailed) else TimeoutError())
        try:
            await attempt.deliver(operation, outcome)
        finally:
            attempt.errors.add(operation, error, "step")
        raise error

    async def _run(self) -> Outcome:
        attempt, operation = self._attempt, self._operation
        failed, last = attempt.status.failed_tries.get(self._name, (0, None))
        if last is not None:  # an earlier attempt was interrupted, perhaps in its pause
            left_ms = min(last.pause_ms, last.at_ms + last.duration_ms + last.pause_ms - attempt.own.wall_ms())
            await self._pause(left_ms / 1000)
        while True:
            if self._name in attempt.own.threads:  # of an earlier try or attempt: a step never runs beside itself
                await attempt.own.wait(lambda: self._name not in attempt.own.threads)
            if attempt.journal.is_exclusive:
                await attempt.write(operation, None)  # the majority still follows this owner
                await attempt.safe_point(operation)
            await self._try()
            error = self._error
            if error is None or (pause_s := self._policy.pause_s(error, failed, attempt.retries)) is None:
                return await self._record()
            failed += 1
            text, times = failures.describe(error).text, (self._began_ms, self._duration_ms, round(pause_s * 1000))
            self._log(error, f", and is tried again in {pause_s:g} s")
            await attempt.written(
                operation, attempt.journal.write(TryFailed(self._name, text, traceback_of(error), *times))
            )
            await attempt.end_calls(operation, error)
            attempt.names.release(operation)
            await self._pause(pause_s)

    async def _pause(self, seconds: float) -> None:
        await self._back_off(lambda: False, seconds)
        await self._attempt.safe_point(self._operation)

    async def _back_off(self, holds: Callable[[], object], seconds: float | None = None) -> None:
        self._attempt.backoffs += 1
        try:
            await self._attempt.wait(self._operation, holds, seconds)
        finally:
            self._attempt.backoffs -= 1

    def _log(self, error: Exception, sequel: str) -> None:
        id, text = self._attempt.status.id, failures.describe(error).text
        trace = traceback_of(error).rstrip()
        extra = log_fields(error, text, trace, self._span)
        log.warning(
            "the step %.200r of the task %s raised %.300r%s\n%s", self._name, id, text, sequel, trace, extra=extra
        )

    async def _run_once(self) -> Outcome:
        attempt, operation = self._attempt, self._operation
        await self._back_off(lambda: not attempt.journal.lacks_majority() and not operation.is_in_overdue)
        if self._name in attempt.status.begun:
            await attempt.write(operation, None, decision=True)  # a majority may hold its result
            if self._name not in attempt.status.outcomes:
                self._error = Uncertain(self._name, self._note)
                return await self._record()
            return attempt.status.outcomes[self._name]
        await attempt.safe_point(operation)
        try:
            await self._commit_start()
        except asyncio.CancelledError:
            attempt.journal.write(Cleared(self._name, "start"))
            raise
        operation.is_once = True
        attempt.unsure.add(self._name)
        await self._try()
        return await self._record()

    async def _commit_start(self) -> None:
        """Return when a majority holds the start, no later owner can miss it, and no cancel came before it."""
        attempt, operation, loop = self._attempt, self._operation, asyncio.get_running_loop()
        entry: OnceStarted | None = OnceStarted(self._name, attempt.own.wall_ms())
        for recent_s in CONFIRM_AFTER_S:
            began = loop.time()
            await attempt.write(operation, entry, decision=True)
            await attempt.resume(operation)
            if loop.time() - began < recent_s:
                break
            entry = None
        if attempt.status.request.do == "cancel" and not operation.is_cleanup:
            await attempt.stop_here("canceled")
        await attempt.check(operation)

    async def _try(self) -> None:
        attempt, operation, task = self._attempt, self._operation, asyncio.current_task()
        assert task is not None
        self._error, token, cancels = None, STEP.set(operation), task.cancelling()
        loop = task.get_loop()
        self._began_ms, began = attempt.own.wall_ms(), loop.time()
        operation.inner_order, operation.try_began, scope = None, began, SCOPE.set(operation)
        operation.is_cut_short = False
        try:
            with step_span(self._name, is_once=operation.is_once) as self._span:
                value = await (
                    self._call() if self._policy.timeout_s is None else self._call_within(self._policy.timeout_s)
                )
            if operation.to_await:
                await self._check_awaited()
            self._keep(value)
        except Exception as error:  # noqa: BLE001 - it is the step's outcome
            self._error = error
            if cancels == self._stale_cancels and isinstance(error, ExceptionGroup):
                self._stale_cancels = task.cancelling()
        except asyncio.CancelledError as cancel:
            operation.is_cut_short = attempt.why is None  # else the attempt decides what may clean up
            if (
                task.cancelling() > self._stale_cancels
                or attempt.why is not None
                or attempt.is_closed
                or operation.is_in_ended_try
            ):
                raise
            self._error = self._stray(cancel)
        finally:
            with suppress(ValueError):  # the garbage collector closes it, in another context
                STEP.reset(token)
                SCOPE.reset(scope)
        self._duration_ms = round((loop.time() - began) * 1000)
        if task.cancelling() > cancels and (attempt.why is not None or attempt.is_closed):
            raise asyncio.CancelledError("what a step makes of the end of its attempt is no outcome")

    def _keep(self, value: Any) -> None:
        """Encode what the function has returned. Raises ``UnfitValue``."""
        # 0.2 saw no annotation behind a `partial` or a callable object, so its programs expect plain values there.
        is_hint = inspect.isroutine(self._function) or inspect.isclass(self._function)
        try:
            result = values.encode_result(value, self._wanted, is_hint=is_hint, has_had_effect=self._operation.is_once)
        except values.ValueUnfit as wrong:
            raise UnfitValue(f"the result of the step {self._name!r}", str(wrong)) from None
        self._raw = result.raw
        self._reading = result.reading
        if result.complaint:
            _warn_of_annotation(getattr(self._function, "__qualname__", "a step"), result.complaint)

    def _stray(self, cancel: asyncio.CancelledError) -> Exception:
        """The error for a cancel that came from inside the function. Without an outcome, a replay would differ."""
        text = "raised CancelledError, although it was not cancelled: something that it awaited was"
        is_once = self._operation.is_once
        error = Uncertain(self._name, f"It {text}") if is_once else RuntimeError(f"the step {self._name!r} {text}")
        error.__cause__ = cancel
        return error

    async def _call_within(self, seconds: float) -> Any:
        """What the function returns or raises after its time is over is no outcome: it was cut short."""
        cause: BaseException | None = None
        try:
            async with asyncio.timeout(None) as limit:
                expiry = start_later(self._expire(limit, asyncio.get_running_loop().time() + seconds), "step timeout")
                try:
                    value = await self._call()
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
        attempt, operation, loop = self._attempt, self._operation, asyncio.get_running_loop()
        await asyncio.sleep(at - loop.time())
        operation.is_overdue = True
        try:
            while attempt.has_once_below(operation):
                await attempt.own.wait(lambda: not attempt.has_once_below(operation))
            limit.reschedule(loop.time())
        finally:
            operation.is_overdue = False
            attempt.own.notify()

    async def _check_awaited(self) -> None:
        await asyncio.sleep(0)  # its thread may have handed them to the loop
        calls, self._operation.to_await = self._operation.to_await, []
        if forgotten := [each for each in calls if inspect.getcoroutinestate(each) == inspect.CORO_CREATED]:
            for each in forgotten:
                each.close()
            raise NotAwaited(f"the plain step {self._name!r} has called the context of an async task")

    async def _record(self) -> Outcome:
        attempt, operation = self._attempt, self._operation
        operation.is_once = False  # from here on it may be cancelled: its outcome is written all the same
        attempt.unsure.discard(self._name)
        inner, times = bounded_names(operation.names), (self._began_ms, self._duration_ms)
        if operation.parent is not None:
            attempt.own.notify()
        if self._raw is not None:
            try:
                await attempt.write(operation, StepCompleted(self._name, Raw(self._raw), inner, *times, self._reading))
            except UnfitValue as error:
                self._error, self._raw = UnfitValue(f"the result of the step {self._name!r}", error.rule), None
        if self._error is not None:
            attempt.errors.unseen[self._name] = None
            causes = attempt.errors.causes(self._error, operation.names) if operation.names else ()
            failure, trace = failures.describe(self._error), traceback_of(self._error)
            self._log(self._error, "")
            await attempt.write(
                operation, StepFailed(self._name, failure, causes, inner, *times, trace, self._schema())
            )
        return await outcome_of(attempt, operation)

    def _schema(self) -> dict[str, Any] | None:
        """That of its result, if it is a ``once`` and has one."""
        if self._name in self._attempt.status.begun and self._wanted not in (Any, Unresolved):
            with suppress(values.ValueUnfit):
                schema = values.answer_schema(self._wanted)
                return schema if len(values.encode(schema)) <= SCHEMA_BYTES_MAX else None
        return None


async def require_kind(attempt: Attempt, name: str, kind: str) -> None:
    """Wait for other code if ``name`` has done the work of another kind of operation."""
    status, recorded = attempt.status, kind
    if name in status.child_records:
        recorded = "child"
    elif name in status.begun:
        recorded = "step"
    elif (outcome := status.outcomes.get(name)) is not None:
        recorded = KINDS.get(type(outcome.entry), kind)
    if recorded != kind:
        attempt.unfit = f"{name!r} is recorded as a {recorded}, and is a {kind} in the code here: give it a new name"
        await attempt.stop_here("moved")


async def outcome_of(attempt: Attempt, operation: Operation) -> Outcome:
    """The outcome that was just written. It is missing if the attempt is ending, and its branch was dropped."""
    if (outcome := attempt.status.outcomes.get(operation.name)) is None:
        await attempt.stop_here("moved")
    assert outcome is not None
    return outcome


async def _read_value(attempt: Attempt, operation: Operation, stored: Raw, wanted: Any, reading: Reading) -> Any:
    """An answer or a recorded result, with the same defaults in each run. Raises ``ValueUnfit``."""
    build = partial(values.decode_result, wanted=wanted, reading=reading)
    return await filled_in(attempt, operation, operation.name, stored, build)


async def _read_answer(attempt: Attempt, operation: Operation, answer: Answered, returns: Any, schema: Any) -> Any:
    """``answer`` as the type ``returns``, which has ``schema``. Raises ``ValueUnfit``."""
    # Only 0.2 left out `is_parts`, and it checked no more than the outermost type of an answer.
    reading: Reading = "unchecked" if answer.is_parts is None else "strict"
    try:
        return await _read_value(attempt, operation, answer.stored, Any if returns is None else returns, reading)
    except values.ValueUnfit:
        asked = attempt.status.questions.get(answer.name)
        # A schema of 0.2 has another form, so it cannot show that a deploy has changed the type.
        has_same_type = asked is not None and (asked.returns == schema or asked.is_parts is None)
        value = values.decode(await attempt.load(operation, answer.stored))
        if has_same_type and values.is_loose_answer(schema, value) and not values.has_own_checks(returns):
            return value
        raise


async def filled_in(
    attempt: Attempt, operation: Operation, name: str, stored: Raw, build: Callable[[bytes], Any]
) -> Any:
    """What ``build`` makes of a value. What a ``default_factory`` adds to it is recorded under ``name``."""
    raw = await attempt.load(operation, attempt.status.filled.get(name, stored))
    filled = values.with_defaults(raw, build)
    if filled is not raw:
        await attempt.write(operation, Filled(name, Raw(filled)))
    return build(filled)


async def ask(attempt: Attempt, operation: Operation, text: str, data: Any, returns: Any, timeout: float | None) -> Any:
    """Ask a question, or replay it. Raises ``TimeoutError``."""
    name, loop = operation.name, asyncio.get_running_loop()
    stored = Raw(encoded(data, f"the data of the question {name!r}"))
    has_parts = is_parts(data)
    text = "" if text == name else str(text).encode(errors="replace").decode()[:QUESTION_CHARS_MAX]
    try:
        schema = None if returns is None else values.answer_schema(returns)
    except values.ValueUnfit as wrong:
        raise UnfitValue(f"the type of the question {name!r}", str(wrong)) from None

    async def perform() -> Outcome:
        asked, ends = attempt.status.questions.get(name), None
        at_ms = attempt.own.wall_ms()
        if asked is None and timeout is not None:
            ends, timeout_ms = loop.time() + timeout, round(timeout * 1000)
            until_ms = await attempt.own.clock.now_ms() + timeout_ms
            asked = Asked(name, stored, schema, until_ms, timeout_ms, text, at_ms, has_parts)
        await attempt.write(operation, asked or Asked(name, stored, schema, text=text, at_ms=at_ms, is_parts=has_parts))
        if ends is None and asked is not None and asked.until_ms is not None:
            ends = await _loop_time(attempt, operation, asked.until_ms, asked.timeout_ms)
        seconds = None if ends is None else ends - loop.time()
        await attempt.wait(operation, lambda: name in attempt.status.outcomes, seconds)
        if name not in attempt.status.outcomes:
            await attempt.write(operation, TimedOut(name, attempt.own.wall_ms()))  # an answer may still come first
        outcome = await outcome_of(attempt, operation)
        if isinstance(outcome.entry, Answered):
            attempt.add(AnswerSeen(name, attempt.own.wall_ms()))
        return outcome

    await require_kind(attempt, name, "question")
    while True:
        outcome = await attempt.outcome(operation, perform)
        if not isinstance(outcome.entry, Answered):
            await attempt.deliver(operation, outcome)
            error = TimeoutError(f"no answer to {name!r} in time")
            attempt.errors.add(operation, error, "question")
            raise error
        try:
            value = await _read_answer(attempt, operation, outcome.entry, returns, schema)
        except values.ValueUnfit as wrong:  # a check that its schema cannot express, or other code than asked it
            asked = attempt.status.questions.get(name)
            if asked is None or asked.returns != schema:
                attempt.unfit = f"the answer to {name!r} does not fit the code here: {wrong}"
                await attempt.stop_here("moved")
            await attempt.write(operation, Cleared(name, "answer", f"the answer was refused: {wrong}"[:1000]))
        else:
            await attempt.deliver(operation, outcome)
            return value


async def sleep(attempt: Attempt, operation: Operation, seconds: float, place: str) -> None:
    """Sleep, for the rest of the time if it has begun before. In another try of its step it begins anew."""
    name, loop = operation.name[1:], asyncio.get_running_loop()
    is_repeated = operation.name in attempt.names.repeated

    async def perform() -> Outcome:
        timer, ends = None if is_repeated else attempt.status.timers.get(operation.name), loop.time() + seconds
        if timer is not None:
            await attempt.write(operation, timer)
            ends = await _loop_time(attempt, operation, timer.until_ms, timer.duration_ms)
        elif seconds >= SLEEP_RECORDED_S:
            duration_ms = round(seconds * 1000)
            timer = TimerStarted(name, await attempt.own.clock.now_ms() + duration_ms, duration_ms, place)
            await attempt.write(operation, timer)
        await attempt.wait(operation, lambda: False, ends - loop.time())
        is_alone = operation.order is not None and operation.order.has_one_call  # else it would overtake other writes
        if timer is None and is_alone and not attempt.journal.is_exclusive and attempt.status.request.do != "pause":
            attempt.add(TimerFired(name))
        else:
            await attempt.write(operation, TimerFired(name, attempt.own.wall_ms()))
        return attempt.status.outcomes.get(operation.name) or Outcome(attempt.status.count + 1, TimerFired(name))

    try:
        await attempt.deliver(operation, await attempt.outcome(operation, perform, is_repeated=is_repeated))
    finally:
        attempt.names.wake(operation.name)


async def command(attempt: Attempt, operation: Operation, give: Callable[[], Awaitable[object]]) -> None:
    """Give a child a command, unless an earlier run has. It is recorded like a short sleep."""

    async def perform() -> Outcome:
        await give()
        await attempt.write(operation, TimerFired(operation.name[1:]))
        return await outcome_of(attempt, operation)

    try:
        await attempt.deliver(operation, await attempt.outcome(operation, perform))
    finally:
        attempt.names.wake(operation.name)


async def _loop_time(attempt: Attempt, operation: Operation, until_ms: int, duration_ms: int) -> float:
    """When a wait ends that an earlier attempt began. From now on this node's monotonic clock measures it.

    The clocks of a minority may all be wrong. So it waits for the majority, at most for the whole duration again.
    """
    loop, journal = asyncio.get_running_loop(), attempt.journal
    latest = loop.time() + duration_ms / 1000 if duration_ms else inf
    if duration_ms and journal.lacks_majority():
        await attempt.wait(operation, lambda: not journal.lacks_majority(), duration_ms / 1000)
    left_ms = until_ms - await attempt.own.clock.now_ms(until_ms - duration_ms if duration_ms else None)
    return min(loop.time() + left_ms / 1000, latest)


async def checkpoint(attempt: Attempt, operation: Operation, raw: bytes) -> int:
    """Record a checkpoint, and return its number of copies."""
    if attempt.is_catching_up:
        attempt.names.checkpoint()
        await asyncio.sleep(0)
        return 0
    await attempt.safe_point(operation)
    last = attempt.status.checkpoint
    is_replay = last is not None and not attempt.names.slept and bytes(last) == raw  # the sleeps behind it stay
    attempt.names.checkpoint()
    attempt.unreached = attempt.unreached if is_replay else ""
    attempt.is_replaying &= is_replay
    entry = None if is_replay else Checkpoint(Raw(raw), attempt.reuse.take())
    copies = await attempt.write(operation, entry, patient=True)
    await attempt.resume(operation)
    if not is_replay:
        attempt.on_checkpoint()
    return copies
