"""Builds the advice in the error of a failed or canceled task: what may be half done, and how to continue."""

from gossamer.mesh.extensions.tasks.journal.entries import UndoEnded
from gossamer.mesh.extensions.tasks.journal.operation_names import shown_names
from gossamer.mesh.extensions.tasks.journal.refusals import reversed_by
from gossamer.mesh.extensions.tasks.journal.status import Status


def failed_once(status: Status) -> str | None:
    """Return the ``once`` that a retry would not get past."""
    clears = () if status.end is None else status.end.clears
    return next((name for name in clears if name in status.onces.begun and status.has_failed(name)), None)


def undo_failure(end: UndoEnded) -> str:
    """Describe an undo that has not completed."""
    if end.state != "failed":
        return f"the undo {end.name!r:.200} was {end.state}"
    return f"the undo {end.name!r:.200} failed: {end.error} (`gossamer task retry {end.id}` runs it again)"


def advice_on(status: Status) -> str:
    """Name what may be half done, and what a retry would do about it. Returns "" if there is nothing to add."""
    end = status.end
    if end is None or end.state == "completed":
        return ""
    notes = [end.note]
    if end.state == "failed" and (names := shown_names(sorted(status.onces.begun - status.outcomes.keys()))):
        what = "was interrupted, and may have had its effect" if status.is_finished else "still runs"
        notes.append(f"the `once` {names} {what}")
    if status.has_undos:
        undos = status.undos
        if names := shown_names(undo.name for undo in reversed(undos.pending)):
            notes.append(f"it is being undone by {names}")
        if names := shown_names(undo.name for id, undo in undos.recorded.items() if undos.state_of(id) == "discarded"):
            notes.append(f"these undos were discarded: {names}")
    elif names := shown_names(reversed_by(status)):
        notes.append(f"it has cleaned up in {names}, so it cannot be retried: submit a new task")
    elif end.cleaned_up:
        notes.append(f"it has cleaned up in {end.cleaned_up}, so submit a new task if that has undone its work")
    if end.has_open_cleanup and status.can_retry:
        once = failed_once(status)
        if once is None:
            notes.append(f"`gossamer task retry {status.id}` continues its clean-up")
        else:
            notes.append(f"check {once!r:.200}, and continue its clean-up as `gossamer task show {status.id}` suggests")
    return "; ".join(filter(None, notes))
