"""``ctx.receive``: takes the next signal from the inbox of a task, or replays that."""

from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import Raw
from msgspec.structs import replace

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.operations import REFUSAL_CHARS_MAX, Deadline, filled_in, outcome_of
from gossamer.mesh.extensions.tasks.execution.outcomes import deliver
from gossamer.mesh.extensions.tasks.execution.replay import Operation
from gossamer.mesh.extensions.tasks.journal import values
from gossamer.mesh.extensions.tasks.journal.entries import Received, Receiving, SignalDropped, Signaled, TimedOut
from gossamer.mesh.extensions.tasks.journal.errors import UnfitValue
from gossamer.mesh.extensions.tasks.journal.status import Outcome

log = escaping_logger("gossamer.tasks")


class Receive:
    """One call of ``receive``, for a signal named ``name``."""

    def __init__(
        self, attempt: RunningAttempt, operation: Operation, name: str, timeout: float | None, returns: Any
    ) -> None:
        self._attempt = attempt
        self._operation = operation
        self._name = name
        self._timeout = timeout
        self._build = partial(values.decode_result, wanted=Any if returns is None else returns, reading="strict")
        self._deadline = Deadline(attempt, operation)
        try:
            self._schema = None if returns is None else values.answer_schema(returns)
        except values.ValueUnfit as wrong:
            raise UnfitValue(f"the type of the signal {name!r}", str(wrong)) from None

    async def result(self) -> Any:
        """Return the value of the signal. Raises ``TimeoutError``."""
        attempt = self._attempt
        attempt.calls.receivers[self._operation.name] = self._name
        try:
            return await self._value()
        finally:
            del attempt.calls.receivers[self._operation.name]
            attempt.own.notify()

    async def _value(self) -> Any:
        attempt = self._attempt
        operation = self._operation
        outcome = await attempt.outcome(operation, self._perform)
        if not isinstance(outcome.entry, Received):
            await deliver(attempt, operation, outcome)
            error = TimeoutError(f"no signal {self._name!r} in time")
            attempt.calls.errors.add(operation, error, "question", self._name)
            raise error
        signal = attempt.status.inbox.taken[operation.name].entry
        try:
            value = await filled_in(attempt, operation, operation.name, await self._reading_of(signal), self._build)
        except values.ValueUnfit as wrong:
            # Other code has received it, and may have acted on it.
            await attempt.stop_here(unfit=f"the received signal {self._name!r} does not fit the code here: {wrong}")
        await deliver(attempt, operation, outcome)
        return value

    async def _reading_of(self, signal: Signaled) -> Raw:
        """Return the stored value of ``signal``, or else the first of its other readings that has the right type."""
        if signal.readings:
            for stored in (signal.stored, *map(Raw, signal.readings)):
                with suppress(values.ValueUnfit):
                    self._build(await self._attempt.load(self._operation, stored))
                    return stored
        return signal.stored

    def _next(self) -> Signaled | None:
        """Return the signal for this call. Calls that wait side by side get theirs in the order of the calls."""
        status = self._attempt.status
        waiting = (
            operation
            for operation, name in self._attempt.calls.receivers.items()
            if name == self._name and operation not in status.outcomes and operation not in status.operations.cancelled
        )
        pairs = zip(status.inbox.named(self._name), waiting, strict=False)
        return next((signal for signal, operation in pairs if operation == self._operation.name), None)

    def _is_late(self, signal: Signaled) -> bool:
        """Whether it was sent after the deadline of this call, while the task had no worker. A later call gets it."""
        wait = self._attempt.status.inbox.waits.get(self._operation.name)
        return wait is not None and wait.until_ms is not None and signal.at_ms >= wait.until_ms

    async def _perform(self) -> Outcome:
        attempt = self._attempt
        operation = self._operation
        has_time = True
        while operation.name not in attempt.status.outcomes:
            signal = self._next()
            if signal is not None and not self._is_late(signal):
                await self._take_in_turn()
            elif signal is None and has_time:
                has_time = await self._wait()
            else:
                await attempt.write(operation, TimedOut(operation.name, attempt.own.wall_ms()))
                break
        return await outcome_of(attempt, operation)

    async def _take_in_turn(self) -> None:
        """Take the signal if no open call has an earlier one. Otherwise wait until that call has returned."""
        attempt = self._attempt
        name = self._operation.name
        # The function may be about to make further calls, or to cancel this one after another has returned.
        await attempt.scheduler.idle()
        unserved = {
            call: signal
            for call, signal in attempt.calls.receivers.items()
            if call not in attempt.status.operations.cancelled
        }
        signals = attempt.status.inbox.share_out(unserved, attempt.status.outcomes)
        if name not in signals:
            return
        earlier = [call for call in signals if signals[call].position < signals[name].position]
        if not earlier:
            await self._take(signals[name].entry)
            # If the signal was dropped, the next call need not wait for this one.
            attempt.own.notify()
            return
        last = max(earlier, key=lambda call: signals[call].position)

        def has_returned() -> bool:
            inbox = attempt.status.inbox
            return last not in attempt.calls.receivers or not (
                last in inbox.taken or signals[last].entry.id in inbox.queued
            )

        await attempt.wait(self._operation, has_returned)

    async def _take(self, signal: Signaled) -> None:
        """Record ``signal`` as the outcome. One of another type is dropped, or it would block those behind it."""
        attempt = self._attempt
        operation = self._operation
        entry: Received | SignalDropped = Received(operation.name, signal.id, self._name, attempt.own.wall_ms())
        try:
            self._build(await attempt.load(operation, await self._reading_of(signal)))
        except values.ValueUnfit as wrong:
            reason = f"the signal {self._name!r} was dropped: {wrong}"[:REFUSAL_CHARS_MAX]
            log.warning("in the task %s, %s", attempt.status.id, reason)
            entry = SignalDropped(signal.id, self._name, reason, attempt.own.wall_ms())
        # Without a majority, an owner on each side of a partition could give the signal to another call.
        await attempt.write(operation, entry, decision=True)

    async def _wait(self) -> bool:
        """Wait until a signal is queued. Returns False if the time is over first."""
        attempt = self._attempt
        operation = self._operation
        # A wait that has begun before keeps its deadline, or each restart would extend it.
        wait = attempt.status.inbox.waits.get(operation.name)
        wait = wait or await self._deadline.begin(Receiving(operation.name, self._name, at_ms=0), self._timeout)
        if operation.name not in attempt.status.owner.waits:
            await attempt.write(operation, replace(wait, returns=self._schema))
        was_queued = False

        def has_seen_signal() -> bool:
            # Another branch may take the signal before this one continues. That must not look like a timeout.
            nonlocal was_queued
            was_queued = was_queued or self._next() is not None
            return was_queued

        await self._deadline.wait(wait, has_seen_signal)
        return was_queued
