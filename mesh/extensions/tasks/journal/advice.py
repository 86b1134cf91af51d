"""What a person should know of a task that has failed or was canceled, beyond its error."""

from __future__ import annotations

from shlex import quote

from mesh.extensions.tasks.journal.entries import shown_names
from mesh.extensions.tasks.journal.status import Status


def failed_once(status: Status) -> str | None:
    """Return the ``once`` that a retry would not get past."""
    clears = () if status.end is None else status.end.clears
    return next((name for name in clears if name in status.onces.begun and status.has_failed(name)), None)


def advice_on(status: Status) -> str:
    """Name what may be half done, and what a retry would do about it. Returns "" if there is nothing to add."""
    end = status.end
    if end is None or end.state == "completed":
        return ""
    notes = [end.note]
    if end.state == "failed" and (names := shown_names(sorted(status.onces.begun - status.outcomes.keys()))):
        notes.append(f"the `once` {names} was interrupted, and may have had its effect")
    if end.cleaned_up:
        notes.append(f"its clean-up has run in {end.cleaned_up}, so submit a new task if that has undone its work")
    if end.has_open_cleanup and status.can_retry:
        once = failed_once(status)
        command = f"retry {status.id}" if once is None else f"resolve {status.id} {quote(once):.200} --run-again"
        notes.append(f"`gossamer task {command}` continues its clean-up")
    return "; ".join(filter(None, notes))
