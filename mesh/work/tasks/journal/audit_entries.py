"""What the audit log records of commands and ends of tasks. It has no arguments, answers, results or errors."""

from __future__ import annotations

from mesh.audit.extension import AuditExtension
from mesh.work.tasks.journal.entries import Answered, Command, Ended, Requested
from mesh.work.tasks.journal.status import Status


def caller_fields(audit: AuditExtension) -> dict[str, str]:
    """The name that was authenticated. ``by`` is any text of the caller."""
    caller = audit.log and audit.context.guard and audit.context.guard.caller
    return {"caller": caller.name} if caller else {}


def audit_command(audit: AuditExtension, status: Status, command: Command) -> None:
    if isinstance(command, Requested):
        event, fields = "task.requested", {"request": str(command.do)}
    elif isinstance(command, Answered):
        event, fields = "task.answered", {}  # the name of a question is its text by default, which may quote data
    else:
        event, fields = "task.resolved", {"step": command.name}
    audit.record(event, task=status.id, name=status.task.name, **fields, by=command.by, **caller_fields(audit))


def audit_end(audit: AuditExtension, status: Status, end: Ended) -> None:
    audit.record("task.ended", task=status.id, name=status.task.name, state=end.state)
