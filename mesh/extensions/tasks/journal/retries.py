"""Implements task retries: clears recorded outcomes, so that their operations run again. ``reducer`` decides when."""

from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.journal import rewind
from gossamer.mesh.extensions.tasks.journal.entries import Ended, Joined, StepFailed, TimedOut
from gossamer.mesh.extensions.tasks.journal.lease_records import FAILED_BLOCK, LOST_LEASE
from gossamer.mesh.extensions.tasks.journal.status import NO_REQUEST, Outcome, Status


def reopen(status: Status, text: str) -> None:
    """Reopen a failed task. ``text`` is for the event of its next start."""
    assert status.end is not None
    if status.end.has_open_cleanup:
        _retry_cleanup(status, status.end, text)
        return
    if status.is_resumable:
        _forget_cleanup(status, status.end.clears)
    else:
        status.call_records.cleaned_up = status.end.cleaned_up
        status.operations.handlers.update(dict.fromkeys(status.end.handlers, status.count))
    # Clear the failed waits first, since a child's outcome is kept while a recorded wait refers to it.
    forget_failures(status, status.end.clears, with_children=True)
    status.child_records.reopen(status.child_records)
    put_signals_back(status, [operation for operation in status.inbox.taken if operation not in status.outcomes])
    status.call_records.forget_error_path()
    status.end = None
    status.is_bare = False
    status.retry.begin(text)
    status.request = NO_REQUEST
    status.commands.cleanup_calls.clear()
    _reset_limits(status)


def _retry_cleanup(status: Status, end: Ended, text: str) -> None:
    """Let a canceled task clean up again. For its callers it stays canceled."""
    forget_failures(status, end.clears, with_children=True)
    status.child_records.reopen(status.commands.cleanup_calls)
    status.end = replace(end, is_cleaning_up=True, has_open_cleanup=False)
    status.retry.begin(text)
    _reset_limits(status)


def _reset_limits(status: Status) -> None:
    """Reset the counters for a retry, or the limit that has ended the task would still be used up."""
    status.operations.failed_tries.clear()
    status.tries = 0
    status.owner.deaths = 0
    status.owner.silent = ()


def rewind_to(status: Status, step: str) -> None:
    status.call_records.on_rewind()
    operations = dict.fromkeys(rewind.operations_from(status, step))
    tokens = {
        token for (_, name), token in status.leases.tokens.items() if name in operations and not status.has_failed(name)
    }
    for operation in operations:
        status.timers.forget_fired_during(operation)
        forget_cancel(status, operation)
        forget_wait(status, operation)
        forget_call_order(status, operation)
        status.question_records.own.pop(operation, None)
        status.operations.filled.pop(operation, None)
        for calls in status.operations.calls.values():
            calls.pop(operation, None)
    for token in sorted(tokens):
        # A critical section that restarts from its first step takes a new lease. One that resumes needs its old lease.
        if rewind.first_step(status, [token]) is None:
            status.leases.forget(token)
        else:
            status.leases.on_retry(token)


def put_signals_back(status: Status, operations: list[str]) -> None:
    """Requeue the signals that ``operations`` have consumed, so that ``ctx.receive`` delivers them again."""
    status.inbox.put_back(operations)
    for operation in operations:
        status.outcomes.pop(operation, None)
        status.operations.filled.pop(operation, None)


def forget_failures(status: Status, operations: tuple[str, ...], *, with_children: bool = False) -> None:
    """Let those of ``operations`` run again that failed, timed out or were cancelled.

    With ``with_children``, the waits for children among them are repeated too.
    """
    # A timeout may have led to the failure. If it fired at once, the work that it limits could never succeed.
    status.timers.passed.clear()
    status.operations.reopened.update(operations)
    for operation in operations:
        if operation.startswith(LOST_LEASE):
            _forget_block(status, int(operation.removeprefix(LOST_LEASE)))
        elif operation.startswith(FAILED_BLOCK):
            _retry_block(status, int(operation.removeprefix(FAILED_BLOCK)))
        forget_cancel(status, operation)
        if operation in status.onces.late_results:
            status.outcomes[operation] = Outcome(status.count, status.onces.late_results.pop(operation))
        # A ``once`` that has begun may have had its effect, so its failure stays until a person resolves it.
        if operation in status.onces.begun or operation not in status.outcomes:
            continue
        entry = status.outcomes[operation].entry
        if isinstance(entry, StepFailed | TimedOut):
            del status.outcomes[operation]
            # A question that is asked again needs a new deadline.
            status.question_records.own.pop(operation, None)
            if isinstance(entry, StepFailed):
                # Otherwise the step would replay the failures inside it, and fail in the same way.
                forget_failures(status, entry.causes, with_children=with_children)
        elif with_children and isinstance(entry, Joined):
            del status.outcomes[operation]
            status.child_records[entry.child].joins.discard(operation)


def _forget_cleanup(status: Status, operations: tuple[str, ...]) -> None:
    """Let the ``finally`` blocks of a resumed task run again when it finishes. No ``once`` or child is repeated."""
    for operation in operations:
        if operation not in status.onces.begun and operation not in status.child_records:
            forget_wait(status, operation)


def _retry_block(status: Status, token: int) -> None:
    if rewind.has_results(status, [token]):
        status.leases.on_retry(token)
    else:
        status.leases.forget(token)


def _forget_block(status: Status, token: int) -> None:
    """Let the steps run again that have failed under a lost lease."""
    for operation in status.leases.forget(token):
        if status.is_repeatable(operation):
            forget_wait(status, operation)
            status.operations.filled.pop(operation, None)
    status.operations.frontier = ""


def forget_cancel(status: Status, operation: str) -> None:
    cancel = status.operations.remove_cancel(operation)
    if cancel is not None:
        # The call gets its whole time again, so the timer that has cancelled it must not fire at once.
        status.timers.forget_fired(cancel.step, set(cancel.timer_times))


def forget_call_order(status: Status, step: str) -> None:
    status.operations.calls.pop(step, None)
    status.timers.paces.pop(step, None)


def void_unfinished(status: Status, steps: list[str]) -> None:
    """Void the output of those ``steps`` that will run again. Their next try may emit nothing that replaces it."""
    for step in steps:
        if step not in status.outcomes and step not in status.operations.cancelled and step not in status.onces.begun:
            status.output.void(step)


def forget_wait(status: Status, operation: str) -> None:
    status.output.void(operation)
    status.outcomes.pop(operation, None)
    status.owner.waits.pop(operation, None)
    status.operations.cancelled.pop(operation, None)
    status.operations.cancel_positions.pop(operation, None)
    status.operations.unnamed.pop(operation, None)
    status.timers.forget_call(operation)
