"""Implements ``ctx.ask``, ``sleep``, ``now``, ``uuid`` and ``checkpoint``: what each records, and how it replays."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import Any

from msgspec import Raw
from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.names import SleepSite
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import (
    Answered,
    AnswerSeen,
    Asked,
    Checkpoint,
    Cleared,
    Filled,
    Reading,
    Receiving,
    Sampled,
    StepCompleted,
    StepFailed,
    TimedOut,
    TimerFired,
    TimerStarted,
)
from gossamer.mesh.extensions.tasks.journal.errors import UnfitValue
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.status import Outcome
from gossamer.mesh.extensions.tasks.journal.submission import encoded
from gossamer.mesh.messaging.content.part import is_parts

QUESTION_CHARS_MAX = 16_000  # a longer question with a name is truncated
REFUSAL_CHARS_MAX = 1000  # length of the reason why an answer or a given result was refused
CLOCK_RECHECK_S = 30.0  # a resumed wait reads the clock again after this time, which doubles
SLEEP_RECORDED_S = 1.0  # a shorter sleep that is cut short begins anew
KINDS = {StepCompleted: "step", StepFailed: "step", Answered: "question", TimedOut: "question"}


async def require_kind(attempt: RunningAttempt, name: str, kind: str) -> None:
    """Release the task to wait for other code if ``name`` is recorded as another kind of operation.

    Otherwise a deploy could give a step the answer to a question, or run a ``once`` again as a child.
    """
    status = attempt.status
    if name in status.child_records:
        recorded = "child"
    elif name in status.onces.begun:
        recorded = "step"
    elif name in status.outcomes:
        recorded = KINDS.get(type(status.outcomes[name].entry), kind)
    else:
        return
    if recorded != kind:
        await attempt.stop_here(
            unfit=f"{name!r} is recorded as a {recorded}, and is a {kind} in the code here: give it a new name"
        )


async def outcome_of(attempt: RunningAttempt, operation: Operation) -> Outcome:
    """Return the outcome that was just written, or end the attempt if the journal has dropped it."""
    outcome = attempt.status.outcomes.get(operation.name)
    if outcome is None:
        # The function must not act on an outcome that a replay would not find.
        await attempt.stop_here()
    assert outcome is not None
    return outcome


async def read_value(attempt: RunningAttempt, operation: Operation, stored: Raw, wanted: Any, reading: Reading) -> Any:
    """Decode an answer or a recorded result, with the same defaults in each run. Raises ``ValueUnfit``."""
    build = partial(values.decode_result, wanted=wanted, reading=reading)
    return await filled_in(attempt, operation, operation.name, stored, build)


async def _read_answer(
    attempt: RunningAttempt, operation: Operation, answer: Answered, returns: Any, schema: Any
) -> Any:
    """Decode ``answer`` as the type ``returns``, which has ``schema``. Raises ``ValueUnfit``."""
    # Only answers of format 2 lack `is_parts`, and no more than their outermost type was checked.
    reading: Reading = "unchecked" if answer.is_parts is None else "strict"
    try:
        return await read_value(attempt, operation, answer.stored, Any if returns is None else returns, reading)
    except values.ValueUnfit:
        asked = attempt.status.question_records.own.get(answer.name)
        # A schema of format 2 has another form, so it cannot show that a deploy has changed the type.
        has_same_type = asked is not None and (asked.returns == schema or asked.is_parts is None)
        value = values.decode(await attempt.load(operation, answer.stored))
        if has_same_type and values.is_loose_answer(schema, value) and not values.has_own_checks(returns):
            return value
        raise


async def filled_in(
    attempt: RunningAttempt, operation: Operation, name: str, stored: Raw, build: Callable[[bytes], Any]
) -> Any:
    """Return what ``build`` makes of a stored value, and record the defaults that it adds under ``name``."""
    raw = await attempt.load(operation, attempt.status.operations.filled.get(name, stored))
    filled = values.with_defaults(raw, build)
    if filled is not raw:
        # A ``default_factory`` may make an id or a time, which would differ in each replay.
        await attempt.write(operation, Filled(name, Raw(filled)))
    return build(filled)


async def ask(
    attempt: RunningAttempt, operation: Operation, text: str, data: Any, returns: Any, timeout: float | None
) -> Any:
    """Ask a question, or replay it. Raises ``TimeoutError``."""
    name = operation.name
    stored = Raw(encoded(data, f"the data of the question {name!r}"))
    has_parts = is_parts(data)
    text = "" if text == name else str(text).encode(errors="replace").decode()[:QUESTION_CHARS_MAX]
    try:
        schema = None if returns is None else values.answer_schema(returns)
    except values.ValueUnfit as wrong:
        raise UnfitValue(f"the type of the question {name!r}", str(wrong)) from None

    question = Asked(name, stored, schema, text=text, is_parts=has_parts)
    perform = partial(_wait_for_answer, attempt, operation, question, timeout)
    await require_kind(attempt, name, "question")
    while True:
        outcome = await attempt.outcome(operation, perform)
        if not isinstance(outcome.entry, Answered):
            await deliver(attempt, operation, outcome)
            error = TimeoutError(f"no answer to {name!r} in time")
            attempt.calls.errors.add(operation, error, "question")
            raise error
        try:
            value = await _read_answer(attempt, operation, outcome.entry, returns, schema)
        except values.ValueUnfit as wrong:
            asked = attempt.status.question_records.own.get(name)
            if asked is None or asked.returns != schema:
                # Other code has asked, and may have acted on this answer. So the answer has to stay.
                await attempt.stop_here(unfit=f"the answer to {name!r} does not fit the code here: {wrong}")
            # The answer fails a check that the schema cannot express, so the question is asked again.
            reason = f"the answer was refused: {wrong}"[:REFUSAL_CHARS_MAX]
            await attempt.write(operation, Cleared(name, "answer", reason))
        else:
            await deliver(attempt, operation, outcome)
            return value


class Deadline:
    """The timeout of a wait for an answer or a signal, which a restart does not extend."""

    def __init__(self, attempt: RunningAttempt, operation: Operation) -> None:
        self._attempt = attempt
        self._operation = operation
        self._loop = asyncio.get_running_loop()
        self._ends: float | None = None  # the loop time, if this attempt has begun the wait

    async def begin[Wait: (Asked, Receiving)](self, entry: Wait, timeout: float | None) -> Wait:
        """Return ``entry`` with its times."""
        own = self._attempt.own
        entry = replace(entry, at_ms=own.wall_ms())
        if timeout is None:
            return entry
        self._ends = self._loop.time() + timeout
        timeout_ms = round(timeout * 1000)
        return replace(entry, until_ms=await own.clock.now_ms() + timeout_ms, timeout_ms=timeout_ms)

    async def wait[Wait: (Asked, Receiving)](self, entry: Wait, holds: Callable[[], bool]) -> None:
        """Return when ``holds``, or at the deadline."""
        if self._ends is None and entry.until_ms is not None:
            await _resume_wait(self._attempt, self._operation, holds, entry.until_ms, entry.timeout_ms)
        else:
            left_s = None if self._ends is None else self._ends - self._loop.time()
            await self._attempt.wait(self._operation, holds, left_s)


async def _wait_for_answer(
    attempt: RunningAttempt, operation: Operation, question: Asked, timeout: float | None
) -> Outcome:
    """Record ``question`` with its times, and return its answer or its timeout."""
    name = operation.name
    deadline = Deadline(attempt, operation)
    # A question that was asked before keeps its deadline, or each restart would extend it.
    asked = attempt.status.question_records.own.get(name) or await deadline.begin(question, timeout)
    # An old question is written again, since the status shows only what the current attempt waits for.
    await attempt.write(operation, asked)

    def has_outcome() -> bool:
        return name in attempt.status.outcomes

    await deadline.wait(asked, has_outcome)
    if not has_outcome():
        await attempt.write(operation, TimedOut(name, attempt.own.wall_ms()))
    # An answer may still have reached the journal before the timeout, and the first of the two counts.
    outcome = await outcome_of(attempt, operation)
    if isinstance(outcome.entry, Answered):
        attempt.own.add(AnswerSeen(name, attempt.own.wall_ms()))
    return outcome


async def sleep(attempt: RunningAttempt, operation: Operation, seconds: float, site: SleepSite) -> None:
    """Sleep, for the rest of the time if it has begun before. In another try of its step it begins anew."""
    name = operation.name.removeprefix(TIMER)
    loop = asyncio.get_running_loop()
    assert operation.order is not None
    # The outcomes of other calls come at once, so a sleep that began anew would now lose against them.
    is_repeated = operation.name in attempt.calls.names.repeated and not operation.order.has_won_race(operation.name)
    operation.passable_as = "sleep"

    async def perform() -> Outcome:
        if operation.is_fast_forward:
            return Outcome(attempt.status.count + 1, TimerFired(name))
        timer = None if is_repeated else attempt.status.timers.sleeps.get(operation.name)
        ends = loop.time() + seconds
        if timer is not None:
            # It is written again, since the status shows only what the current attempt waits for.
            await attempt.write(operation, timer)
            await _resume_wait(attempt, operation, lambda: False, timer.until_ms, timer.duration_ms)
        else:
            if seconds >= SLEEP_RECORDED_S:
                duration_ms = round(seconds * 1000)
                now_ms = await attempt.own.clock.now_ms()
                timer = TimerStarted(name, now_ms + duration_ms, duration_ms, site.line, site.call)
                await attempt.write(operation, timer)
            await attempt.wait(operation, lambda: False, ends - loop.time())
        # A short sleep need not wait for the keepers. But beside other calls it would overtake their writes, and in a
        # pause its entry needs a time, by which ``Status.is_withheld`` knows that the function has not continued.
        is_alone = operation.order is not None and operation.order.has_one_call
        is_paused = attempt.status.request.do == "pause"
        if timer is None and is_alone and not attempt.journal.is_exclusive and not is_paused:
            attempt.own.add(TimerFired(name))
        else:
            await attempt.write(operation, TimerFired(name, attempt.own.wall_ms()))
        # An entry that was only queued is not in the status yet, and will follow all that are.
        return attempt.status.outcomes.get(operation.name) or Outcome(attempt.status.count + 1, TimerFired(name))

    await deliver(attempt, operation, await attempt.outcome(operation, perform, is_repeated=is_repeated))


async def sample(
    attempt: RunningAttempt, operation: Operation, make: Callable[[], Awaitable[str]], site: tuple[bytes, ...]
) -> str:
    """Record the time or the id that ``make`` returns, or replay it."""
    operation.passable_as = "sample"

    async def perform() -> Outcome:
        await attempt.write(operation, Sampled(operation.name, await make(), site))
        return await outcome_of(attempt, operation)

    outcome = await attempt.outcome(operation, perform)
    await deliver(attempt, operation, outcome)
    assert isinstance(outcome.entry, Sampled)
    return outcome.entry.value


async def command(attempt: RunningAttempt, operation: Operation, give: Callable[[], Awaitable[object]]) -> None:
    """Give a child a command, unless an earlier run has. It is recorded like a short sleep."""

    async def perform() -> Outcome:
        await give()
        await attempt.write(operation, TimerFired(operation.name.removeprefix(TIMER)))
        return await outcome_of(attempt, operation)

    await deliver(attempt, operation, await attempt.outcome(operation, perform))


async def _resume_wait(
    attempt: RunningAttempt, operation: Operation, holds: Callable[[], bool], until_ms: int, duration_ms: int
) -> None:
    """Wait for the rest of a recorded time, or until ``holds``. ``duration_ms`` is 0 if it was not recorded."""
    loop = asyncio.get_running_loop()
    journal = attempt.journal
    latest = inf
    began_ms = None
    if duration_ms:
        # Whatever the clocks show, no more than the whole duration can be left.
        latest = loop.time() + duration_ms / 1000
        began_ms = until_ms - duration_ms
        if attempt.own.clock.may_be_wrong:
            # Only a majority can correct that clock, and late is better than early.
            await attempt.wait(operation, lambda: not journal.lacks_majority(), duration_ms / 1000)

    async def read_end() -> float:
        left_ms = until_ms - await attempt.own.clock.now_ms(began_ms, journal.status.id)
        return loop.time() + left_ms / 1000

    ends = min(latest, await read_end())
    recheck_s = CLOCK_RECHECK_S
    with attempt.waiting(operation):
        while True:
            left_s = ends - loop.time()
            if await attempt.own.wait(holds, min(left_s, recheck_s)) or left_s <= recheck_s:
                return
            # After a power cut all clocks may be behind, and less time is left once they are set.
            if not journal.lacks_majority():
                ends = min(ends, await read_end())
            recheck_s *= 2


async def checkpoint(attempt: RunningAttempt, operation: Operation, raw: bytes) -> int:
    """Record a checkpoint, and return its number of copies."""
    if attempt.cleanup.is_catching_up:
        # A safe point would end the replay for the clean-up before the function is back where it stood.
        attempt.calls.names.checkpoint()
        # A loop of checkpoints must let the timer fire that limits this replay.
        await asyncio.sleep(0)
        return 0
    # The counts belong to the value, so they are taken before another branch can receive a signal.
    signals = attempt.calls.names.signals.changes_from(attempt.status.inbox.saved_counts)
    await attempt.safe_point(operation)
    last = attempt.status.checkpoint.stored
    is_replay = last is not None and not attempt.calls.names.slept and not signals and bytes(last) == raw
    attempt.calls.names.checkpoint()
    if is_replay:
        # A second entry would drop the sleeps that are recorded behind the first, and they would begin anew.
        entry = None
    else:
        if attempt.leases is not None:
            await attempt.leases.guard(operation)
        attempt.cleanup.replay.unreached = ""
        attempt.calls.is_replaying = False
        entry = Checkpoint(Raw(raw), attempt.calls.reuse.take(), signals=signals)
    copies = await attempt.write(operation, entry, with_grace=True)
    await attempt.resume(operation)
    if is_replay:
        attempt.calls.position.on_outcome(attempt.status.checkpoint.position)
    else:
        attempt.on_checkpoint()
    return copies
