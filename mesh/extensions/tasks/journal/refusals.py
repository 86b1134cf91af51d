"""Decides whether a command, such as a cancel or an answer, applies to a task in its current state.

The caller of a command and every reader of the journal use these rules, so all of them reach the same verdict.
"""

from __future__ import annotations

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
