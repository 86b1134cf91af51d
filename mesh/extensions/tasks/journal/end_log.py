"""The log line for a task that ends without a result, and without an exception of its function."""

from __future__ import annotations

from mesh.base.loggers import escaping_logger
from mesh.extensions.tasks.journal.entries import Ended
from mesh.extensions.tasks.journal.status import Status

log = escaping_logger("gossamer.tasks")


def log_end(status: Status, end: Ended) -> None:
    """Log a failure or a rejection as a warning. A cancel was requested, so it has the level info."""
    name = status.task.name
    if end.state == "canceled":
        log.info("the task %s (%.200r) was canceled: %.300r", status.id, name, end.error)
    elif end.state != "completed":
        verb = "failed" if end.state == "failed" else "was rejected"
        log.warning("the task %s (%.200r) %s: %.300r", status.id, name, verb, end.error)
