"""Writes the log lines and audit events of tasks. The audit log has no arguments, answers, results or errors."""

from functools import lru_cache

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.extensions.audit.extension import AuditExtension
from gossamer.mesh.extensions.tasks.journal.advice import advice_on
from gossamer.mesh.extensions.tasks.journal.entries import Accepted, Answered, Command, Ended, Requested, Signaled
from gossamer.mesh.extensions.tasks.journal.status import Status

log = escaping_logger("gossamer.tasks")


@lru_cache(1024)
def warn_once(text: str, *arguments: str) -> None:
    """Log a mistake in a program, which each task of a function would otherwise repeat."""
    log.warning(text, *arguments)


def caller_fields(audit: AuditExtension) -> dict[str, str]:
    """Return the authenticated name of the caller, if it has one. ``by`` proves nothing: the caller chooses it."""
    if not audit.log or not audit.context.rights.guard:
        return {}
    caller = audit.context.rights.guard.caller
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


def log_end(status: Status, end: Ended) -> None:
    """Log a failure or a rejection as a warning. A cancel is one only if it may have left work half done."""
    name = status.task.name
    if end.has_open_cleanup or end.discards_undos or (end.note and status.outcomes and not status.has_undos):
        log.warning("the task %s (%.200r) was canceled: %.300r; %s", status.id, name, end.error, advice_on(status))
    elif end.state == "canceled":
        log.info("the task %s (%.200r) was canceled: %.300r", status.id, name, end.error)
    elif end.state != "completed":
        verb = "failed" if end.state == "failed" else "was rejected"
        log.warning("the task %s (%.200r) %s: %.300r", status.id, name, verb, end.error)
