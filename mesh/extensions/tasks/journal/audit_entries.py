"""What the audit log records of commands and ends of tasks. It has no arguments, answers, results or errors."""

from __future__ import annotations

from mesh.extensions.audit.extension import AuditExtension
from mesh.extensions.tasks.journal.entries import Accepted, Answered, Command, Ended, Requested, Signaled
from mesh.extensions.tasks.journal.status import Status


def caller_fields(audit: AuditExtension) -> dict[str, str]:
    """Return the authenticated name of the caller, if it has one. ``by`` proves nothing: the caller chooses it."""
    if not audit.log or not audit.context.guard:
        return {}
    caller = audit.context.guard.caller
    return {"caller": caller.name} if caller else {}


def audit_command(audit: AuditExtension, status: Status, command: Command) -> None:
    fields: dict[str, str] = {}
    if isinstance(command, Requested):
        event = "task.requested"
        fields["request"] = command.do
    elif isinstance(command, Accepted):
        event = "task.requested"
        fields["request"] = "accept"
    elif isinstance(command, Answered):
        # The name of the question is left out. By default it is the question's text, which may quote data.
        event = "task.answered"
    elif isinstance(command, Signaled):
        event = "task.signaled"
        fields["signal"] = command.name
    else:
        event = "task.resolved"
        fields["step"] = command.name
    audit.record(event, task=status.id, name=status.task.name, **fields, by=command.by, **caller_fields(audit))


def audit_end(audit: AuditExtension, status: Status, end: Ended) -> None:
    audit.record("task.ended", task=status.id, name=status.task.name, state=end.state)
