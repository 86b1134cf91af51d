"""Decides whether a command, such as a cancel or an answer, applies to a task in its current state.

The caller of a command and every reader of the journal use these rules, so all of them reach the same verdict.
"""

from itertools import dropwhile

from gossamer.crdt.core.root_errors import UsageError
from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.extensions.tasks.journal import rewind
from gossamer.mesh.extensions.tasks.journal.entries import (
    Accepted,
    Answered,
    Command,
    Requested,
    Resolved,
    Signaled,
)
from gossamer.mesh.extensions.tasks.journal.errors import NotUncertain, SignalsFull, TaskOver
from gossamer.mesh.extensions.tasks.journal.operation_names import shown_names
from gossamer.mesh.extensions.tasks.journal.status import Status


def refusal_of(status: Status, command: Command) -> MeshError | None:
    """Return the error that explains why ``command`` would have no effect now, or None if it would have one."""
    match command:
        case Answered(name=name):
            return status.answer_refusal(name)
        case Signaled():
            # A failed task keeps its signals for a retry.
            if status.end is not None and (not status.can_retry or status.end.has_open_cleanup):
                return TaskOver(status.id, status.state, "signal")
            return None if status.inbox.has_space_for(command) else SignalsFull(status.id, len(status.inbox.queued))
        case Resolved() | Accepted() | Requested(do="retry") if _is_undone(status):
            return TaskOver(status.id, status.state, "retry", is_undone=True)
        case Resolved() | Requested(do="retry") if status.state == "failed" and not status.is_finished:
            return UsageError(
                f"a `once` or a thread of the failed task {status.id} still runs; nothing changed. Try again when it "
                f"has ended, or cut it short with `gossamer task cancel {status.id} --force`"
            )
        case Resolved(name=name):
            return _resolve_refusal(status, name)
        case Accepted():
            has_choice = status.call_records.hold or rewind.undecided_blocks(status)
            return None if has_choice else TaskOver(status.id, status.state, "accept")
        case Requested(do="retry", from_step=str()) if status.end is not None and status.end.has_open_cleanup:
            return TaskOver(status.id, status.state, "retry from a step")
        case Requested(do="retry", from_step=str(step)) if status.can_retry or rewind.undecided_blocks(status):
            # A replay that is under way may have used the outcomes already.
            is_at_rest = status.is_over or (status.owner.released is not None and status.request.do != "cancel")
            obstacle = rewind.obstacle(status, step) if is_at_rest else "it is being replayed; try again in a moment"
            return UsageError(f"the task {status.id} was not retried: {obstacle}") if obstacle else None
        case Requested(is_forced=True) if status.is_cleaning_up:
            return None
        case Requested(do=do):
            is_allowed = status.can_retry if do == "retry" else not status.is_over
            return None if is_allowed else TaskOver(status.id, status.state, do)


def reversal_refusal(status: Status, command: Command) -> MeshError | None:
    """Return an error if ``command`` would continue a task whose handler may have reversed its work.

    Only the caller checks this. Stored journals have such commands, and their readers must still apply them.
    """
    names = reversed_by(status)
    match command:
        case Resolved(name=name, run_again=True) if names == [name]:
            return None  # the person has found that it had no effect
        case Resolved() | Accepted() | Requested(do="retry") if names:
            return UsageError(
                f"the task {status.id} has handled its error with {shown_names(names)}, which may have reversed its "
                "earlier work, so it cannot continue; nothing changed. Submit a new task"
            )
    return None


def reversed_by(status: Status) -> list[str]:
    """Return those ``compensations`` of a failed task that have handled the error with which it ended."""
    if status.end is None or not status.can_retry:
        return []
    return [name for name in compensations(status) if shown_names([name]) in status.end.cleaned_up]


def compensations(status: Status) -> list[str]:
    """Return each ``once`` or child that has handled an error after an earlier one, as a refund follows a charge."""
    records = status.call_records
    begun = [name for name in records.by_name if name in status.onces.begun or name in status.child_records]
    handlers = {name for name in begun if records.by_name[name].entry.handles_error}
    later = dropwhile(handlers.__contains__, begun)
    return [name for name in later if name in handlers and name in records.expected]


def _resolve_refusal(status: Status, name: str) -> MeshError | None:
    if not status.can_retry:
        return TaskOver(status.id, status.state, "resolve")
    # A ``once`` that has raised is uncertain too, since it may have had its effect first.
    uncertain = sorted(once for once in status.onces.begun if not status.has_result(once))
    if name not in uncertain:
        return NotUncertain(status.id, name, uncertain)
    return None


def _is_undone(status: Status) -> bool:
    return status.has_undos and status.is_over and status.state != "completed"
