"""Describes what the end of an attempt has left undone or uncertain, so that a person can check it."""

from gossamer.mesh.extensions.tasks.execution.attempt import RunningAttempt
from gossamer.mesh.extensions.tasks.execution.cleanup import CLEANUP_S
from gossamer.mesh.extensions.tasks.execution.cleanup_replay import CATCH_UP_S
from gossamer.mesh.extensions.tasks.journal import failures
from gossamer.mesh.extensions.tasks.journal.errors import Uncertain
from gossamer.mesh.extensions.tasks.journal.operation_names import NAMES_SHOWN, shown_names
from gossamer.mesh.extensions.tasks.scheduling.decisions import SKIPPED


def cleanup_note(attempt: RunningAttempt) -> str:
    """Describe what went wrong with the clean-up of an attempt. Returns "" if nothing did."""
    if attempt.status.request.is_forced:
        return SKIPPED
    if attempt.end.left_out:
        names = ", ".join(repr(name) for name in attempt.end.left_out[:NAMES_SHOWN])
        return f"left out: {names:.1000}"
    if isinstance(attempt.end.error, Uncertain):
        return f"its clean-up failed in {attempt.end.error.step!r:.200}"
    if attempt.end.error is not None:
        return f"its clean-up failed: {failures.describe(attempt.end.error).text}"
    if attempt.cleanup.replay.unreached and attempt.cleanup.replay.is_at_new_work:
        return "a part of its clean-up may not have run: a replay enters no unfinished step, and stopped before one"
    if attempt.cleanup.replay.unreached:
        return f"its clean-up may not have run: a replay did not reach where it stood in {CATCH_UP_S:g} s"
    if attempt.end.is_out_of_time:
        return f"its clean-up did not end within {CLEANUP_S:g} s outside of its steps, or within an hour"
    if attempt.end.cut_short:
        return f"its clean-up was interrupted in {attempt.end.cut_short!r:.200}"
    if skipped := attempt.calls.replay_check.describe_skipped():
        return f"its clean-up may not have run: {skipped}"
    if attempt.end.cleanups and attempt.calls.replay_check.tolerated:
        return f"check its clean-up, since {attempt.calls.replay_check.tolerated}"
    return ""


def note_of_both(first: RunningAttempt, second: RunningAttempt) -> str:
    if second.end.error or second.end.is_out_of_time:
        return cleanup_note(second)
    if first.why is None:
        return f"the `once` {first.cleanup.replay.shielded!r:.200} has had its effect"
    if first.cleanup.replay.interrupted_handler and second.cleanup.replay.awaited_calls:
        return cleanup_note(first) or "it was interrupted while handling an error"
    return cleanup_note(first)


def unfinished_cleanup(attempt: RunningAttempt) -> list[str] | None:
    """Return the calls that a retry of the clean-up has to repeat, or None if it needs no retry."""
    end = attempt.end
    has_fallen_short = end.is_out_of_time or end.cut_short or end.left_out or attempt.cleanup.replay.unreached
    if attempt.why != "canceled" or attempt.status.request.is_forced or not (end.error or has_fallen_short):
        return None
    # A failure that the clean-up has handled stays, or its replay would take the other path as well.
    causes = () if end.error is None else attempt.calls.errors.causes(end.error, end.cleanups)
    return [name for name in (*causes, end.cut_short) if name]


def interrupted_calls(attempt: RunningAttempt) -> str:
    """Describe what a cancel has interrupted or waited for. Returns "" if the function only waited."""
    status = attempt.status
    notes = []
    if shielded := shown_names(filter(status.is_shielded, sorted(status.onces.begun))):
        notes.append(f"the `once` {shielded} completed during the cancel")
    unfinished = (name for name in attempt.end.interrupted if name not in attempt.end.cleanups)
    if names := shown_names(name for name in unfinished if name not in status.question_records.own):
        notes.append(f"the cancel arrived in the call {names}, and the code after it did not run")
    return "; ".join(notes)
