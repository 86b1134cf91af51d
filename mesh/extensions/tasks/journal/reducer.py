"""Applies the entries of a journal to the status of its task. The same entries in the same order give the same status.

Each reader computes the status for itself, so these rules depend on nothing but the entries. The state follows from the
operations that are open, so there is no illegal sequence of entries: one that does not apply has no effect.
"""

from typing import TypeAlias

from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.journal import retries, rewind
from gossamer.mesh.extensions.tasks.journal.advice import undo_failure
from gossamer.mesh.extensions.tasks.journal.entries import (
    NOTHING,
    Accepted,
    Answered,
    Asked,
    AttemptFailed,
    Awaited,
    BackingOff,
    Busy,
    CallDiffered,
    CallDigested,
    Called,
    Cancelled,
    Checkpoint,
    ChildAnswered,
    ChildAsked,
    ChildCreated,
    ChildEnded,
    ChildGivenUp,
    ChildHeld,
    ChildStarted,
    Cleared,
    Command,
    Defaulted,
    Ended,
    Filled,
    Joined,
    JournalEntry,
    KeyAwaited,
    KeySearch,
    KeySettled,
    LateResult,
    Leased,
    LeaseEnded,
    LockMissed,
    Migrated,
    OnceStarted,
    Overdue,
    Paced,
    Parked,
    Patched,
    Progress,
    Queued,
    QuotaBlockEnded,
    Reached,
    Received,
    Receiving,
    Released,
    Requested,
    Resolved,
    Sampled,
    SignalDropped,
    Signaled,
    Started,
    StateChanged,
    StepCompleted,
    StepFailed,
    Submitted,
    TimedOut,
    TimerFired,
    TimersPassed,
    TimerStarted,
    TryFailed,
    UndoEnded,
    UndoRecorded,
    UndoStarted,
)
from gossamer.mesh.extensions.tasks.journal.head import State
from gossamer.mesh.extensions.tasks.journal.inbox import Signal
from gossamer.mesh.extensions.tasks.journal.operation_names import TIMER
from gossamer.mesh.extensions.tasks.journal.refusals import refusal_of
from gossamer.mesh.extensions.tasks.journal.status import KEEP_MS, Attempt, Outcome, OutcomeEntry, Status, TaskEvent
from gossamer.mesh.extensions.tasks.journal.timeline import CAUSES, command_text, start_text

# An owner that writes one of these has got beyond the replay, so the task is no longer held.
_Advance: TypeAlias = (
    StepCompleted | OnceStarted | Asked | TimerStarted | Awaited | Receiving | ChildStarted | Checkpoint
)
type EntryWithValue = Progress | Asked | Answered | ChildAnswered | Ended  # its event carries its value
ERROR_CHARS_MAX = 6000  # a longer error names no further undo that has failed
_BARE_ENTRIES = (Submitted, Started, Ended, KeySettled, Defaulted)  # see ``Status.is_bare``


def apply_entry(status: Status, entry: JournalEntry | None) -> None:
    """Apply the next entry. None stands for an entry of a later release, which only takes up a position."""
    status.owner.parked = None
    if isinstance(entry, Parked) and entry.after == status.count and not status.is_over:
        status.owner.parked = entry
    status.count += 1
    if not isinstance(entry, _BARE_ENTRIES):
        status.is_bare = False
    if isinstance(entry, Signaled) and entry.id in status.commands.accepted:
        return
    if isinstance(entry, Command):
        # The writer has checked its command, but another entry may have been written first. Checking it again at
        # its position gives every reader the same verdict, and the writer finds that in ``accepted``.
        if refusal_of(status, entry) is None:
            status.commands.accepted.add(entry.id)
            _apply_command(status, entry)
            status.recent.add(entry)
    elif isinstance(entry, LateResult):
        _on_late_result(status, entry)
    elif isinstance(entry, Migrated):
        status.submission.is_migrated = True
    elif status.end is None or status.end.is_cleaning_up:
        _apply(status, entry)
    elif status.is_undoing:
        _apply_to_undos(status, entry, status.end)
    elif not status.is_final:
        _apply_after_failure(status, entry, status.end)


def _apply_to_undos(status: Status, entry: JournalEntry | None, end: Ended) -> None:
    undos = status.undos
    if isinstance(entry, UndoStarted) and undos.is_next(entry.id):
        undos.started = entry.id
    elif isinstance(entry, UndoEnded) and undos.is_next(entry.id):
        undos.end(entry)
        status.recent.add(entry)
        # The error is a part of the head, which has to stay small. The timeline has all failures.
        if entry.state != "completed" and len(end.error) < ERROR_CHARS_MAX:
            status.end = replace(end, error=f"{end.error}; {undo_failure(entry)}")
        # The record is sealed only now, so its ``keep`` counts from here.
        status.is_final = not undos.pending


def _apply_after_failure(status: Status, entry: JournalEntry | None, failure: Ended) -> None:
    if isinstance(entry, Ended):
        status.is_final = True
        # The record is sealed only now, so it stays for what is left of its time. That is at least 1 ms, since 0
        # would mean the default.
        removal_ms = failure.at_ms + (status.submission.keep_ms or KEEP_MS)
        status.submission.keep_ms = max(1, removal_ms - entry.at_ms)
    elif isinstance(entry, Started):
        # Format 2 has no entry for a retry, so in an imported journal the next start implies it.
        retries.reopen(status, CAUSES["retry"])
        _apply(status, entry)


def _apply(status: Status, entry: JournalEntry | None) -> None:
    """Apply an entry other than a command to a task that has not finished."""
    status.recent.add(entry)
    if status.request.do == "cancel" and isinstance(entry, OnceStarted | ChildStarted):
        status.commands.cleanup_calls.add(entry.name)
    if status.call_records.last_waits and isinstance(entry, _Advance) and status.request.do != "cancel":
        status.call_records.last_waits = frozenset()
    if status.call_records.hold and isinstance(entry, _Advance):
        status.call_records.hold = ""
    match entry:
        case Submitted():
            status.task = entry
            status.submission.is_key_settled = entry.key_search is KeySearch.NEEDLESS
            status.version = entry.version
            _event(status)
        case Started():
            _on_started(status, entry)
        case Ended():
            _on_ended(status, entry)
        case StepCompleted(name=name):
            status.operations.results += 1
            status.output.complete(name)
            if _settle(status, name, entry):
                _operation_event(status, name)
            # A completed step never runs again, so no replay needs the order of its calls. Under "" are the calls
            # of the task's own function, which must stay.
            if name:
                retries.forget_call_order(status, name)
        case StepFailed(name=name):
            if _settle(status, name, entry):
                _operation_event(status, f"{name}: {entry.failure.text}")
        case TimedOut(name=name) if name in status.inbox.waits:
            signal = status.inbox.waits[name].name
            if _settle(status, name, entry):
                _operation_event(status, f"no signal in time: {signal}")
        case Receiving() | Received() | SignalDropped():
            _apply_to_inbox(status, entry)
        case ChildHeld():
            status.child_records.note_hold(entry)
        case ChildAsked() | ChildAnswered():
            _apply_to_child_questions(status, entry)
        case TimedOut(name=name):
            if _settle(status, name, entry):
                _operation_event(status, f"no answer in time: {name}")
        case TimerFired():
            _on_timer_fired(status, entry)
        case OnceStarted(name=name):
            epoch, _ = status.epoch
            status.onces.start(name, epoch)
            status.operations.frontier = name
            _operation_event(status, name)
        case Asked():
            _on_asked(status, entry)
        case TimerStarted(name=name):
            status.timers.sleeps[TIMER + name] = entry
            _begin_wait(status, TIMER + name)
            _operation_event(status)
        case Cancelled():
            _on_cancelled(status, entry)
        case Called():
            status.operations.add_call(entry)
        case Paced():
            status.timers.add_pace(entry)
        case TimersPassed():
            status.timers.passed.setdefault(entry.after, []).extend(entry.delays_ms)
        case Cleared():
            _on_cleared(status, entry)
        case Leased():
            status.leases.add(entry)
        case LeaseEnded():
            status.leases.end(entry)
        case LockMissed():
            status.leases.miss(entry)
        case QuotaBlockEnded():
            status.leases.ended_quota_blocks.add(entry)
        case Checkpoint():
            status.leases.on_checkpoint()
            _on_checkpoint(status, entry)
        case Progress():
            _on_progress(status, entry)
        case Filled():
            status.operations.filled[entry.name] = entry.stored
        case Patched():
            status.operations.patches.setdefault(entry.name, entry.is_patched)
        case Defaulted():
            status.submission.defaults = entry.stored
        case CallDigested() | CallDiffered():
            status.call_records.apply(entry)
        case Sampled(operation=operation):
            status.operations.track_if_unnamed(operation)
            _settle(status, operation, entry)
        case StateChanged():
            _on_state_changed(status, entry)
        case UndoRecorded():
            status.undos.add(entry)
            _settle(status, entry.operation, entry)
        case Reached():
            status.undos.note_reached(entry)
        case KeyAwaited():
            status.submission.key_obstacle = entry.obstacle
        case KeySettled():
            status.submission.is_key_settled = True
            status.submission.key_obstacle = ""
        case Overdue():
            status.retry.overdue = entry
        case Busy():
            status.owner.is_busy = entry.is_busy
        case BackingOff():
            status.owner.is_backing_off = entry.is_backing_off
        case Queued():
            status.owner.is_queued = entry.is_queued
        case AttemptFailed():
            _on_attempt_failed(status, entry)
        case Released():
            status.owner.released = entry
            _note_hold(status, entry)
            status.owner.releases += 1
            _event(status, entry.reason)
        case TryFailed():
            _on_try_failed(status, entry)
        case ChildStarted() | ChildCreated() | ChildEnded() | ChildGivenUp() | Awaited() | Joined():
            _apply_to_child(status, entry)


def _apply_to_child(
    status: Status, entry: ChildStarted | ChildCreated | ChildEnded | ChildGivenUp | Awaited | Joined
) -> None:
    children = status.child_records
    match entry:
        case ChildStarted(name=name):
            children.start(entry)
            status.operations.frontier = name
        case ChildCreated(name=name) if name in children:
            children[name].is_created = True
            if _settle(status, name, entry):
                _operation_event(status, name)
        case ChildEnded(name=name):
            if children.end(entry):
                status.question_records.of_children.withdraw(name)
                _operation_event(status, f"{name}: {entry.state}")
        case ChildGivenUp(name=name) if name in children:
            children[name].is_given_up = True
        case Awaited(operation=operation) if operation not in status.outcomes:
            _begin_wait(status, operation)
            if len(status.owner.waits) == 1 and status.question_records.of_children.open:
                # The state becomes "waiting_input" only now.
                _operation_event(status)
        case Joined(operation=operation) if entry.child in children:
            status.operations.track_if_unnamed(operation)
            children[entry.child].joins.add(operation)
            _settle(status, operation, entry)


def _apply_to_child_questions(status: Status, entry: ChildAsked | ChildAnswered) -> None:
    if isinstance(entry, ChildAsked):
        asked = status.question_records.of_children.ask(entry)
        if status.state == "waiting_input":
            _question_event(status, asked)
        return
    was_shown = status.state == "waiting_input"
    if not status.question_records.of_children.close(entry):
        return
    # Unless it follows its question, a watcher would take the answer for output of this task.
    if was_shown and entry.by is not None:
        _operation_event(status, f"answered by {entry.by}", entry)
    else:
        _operation_event(status)


def _apply_to_inbox(status: Status, entry: Receiving | Received | SignalDropped) -> None:
    match entry:
        case Receiving(operation=operation) if operation not in status.outcomes:
            status.inbox.waits[operation] = entry
            _begin_wait(status, operation)
            _operation_event(status)
        case Received(operation=operation) if operation not in status.outcomes:
            if status.inbox.take(entry):
                _settle(status, operation, entry)
                _operation_event(status, f"received: {entry.name}")
        case SignalDropped():
            if status.inbox.remove(entry.id):
                _operation_event(status, entry.reason)


# -- commands ----------------------------------------------------------------------------------------------------------


def _apply_command(status: Status, command: Command) -> None:
    match command:
        case Answered(name=name, by=by):
            status.operations.results += 1
            if _settle(status, name, command):
                _operation_event(status, f"answered by {by}" if by else "", command)
        case Signaled():
            status.inbox.add(Signal(status.count, command))
        case Resolved():
            _on_resolved(status, command)
        case Accepted():
            _on_accepted(status, command)
        case Requested(do="retry", from_step=str(step)) if not status.is_over:
            retries.rewind_to(status, step)
            _end_hold(status)
        case Requested(do="retry"):
            if command.from_step is not None:
                retries.rewind_to(status, command.from_step)
            retries.reopen(status, command_text(command))
            if not status.is_over:
                status.request = command
        case Requested(is_forced=True) if status.is_undoing:
            status.request = command
            status.undos.discard()
            status.is_final = not status.undos.pending
        case Requested(is_forced=True) if status.request.do == "cancel":
            status.request = replace(status.request, is_forced=True)
        # No later request replaces a cancel, since the function may have begun to clean up.
        case Requested() if status.request.do != "cancel":
            # A cancel during a pause keeps the position of the pause: the function has seen no outcome since.
            if status.request.do != "pause":
                status.commands.held_from = status.count
            status.request = command
            if command.do == "cancel" and status.call_records.hold:
                # What holds the task may not matter to its clean-up, so that gets one replay.
                status.owner.end_delay()


def _note_hold(status: Status, entry: Released) -> None:
    if entry.is_held and status.call_records.was_accepted:
        # The command came while the owner was trying the task again.
        _end_hold(status)
    else:
        status.call_records.hold = entry.reason if entry.is_held else ""


def _on_accepted(status: Status, command: Accepted) -> None:
    # It covers only what the person was shown: lost children, results under a lock, or the calls of other code.
    has_lost_children = not status.is_over and status.child_records.accept_losses()
    tokens = [] if has_lost_children else rewind.undecided_blocks(status)
    for token in tokens:
        status.leases.forget(token)
    if not tokens and not has_lost_children:
        status.call_records.accept()
    status.call_records.was_accepted = True
    _end_hold(status)
    if status.is_finished:
        retries.reopen(status, command_text(command))
        status.retry.was_resolved = True


def _end_hold(status: Status) -> None:
    status.call_records.hold = ""
    status.owner.end_delay()


def _on_resolved(status: Status, command: Resolved) -> None:
    name = command.name
    status.outcomes.pop(name, None)
    # A recorded cancel, or the filled copy of an earlier result, would override the new outcome.
    retries.forget_cancel(status, name)
    status.operations.filled.pop(name, None)
    status.onces.resolve(name, run_again=command.run_again)
    if not command.run_again:
        status.outcomes[name] = Outcome(status.count, StepCompleted(name, command.stored))
    retries.reopen(status, command_text(command))
    status.retry.was_resolved = True


# -- owners and attempts -----------------------------------------------------------------------------------------------


def _on_started(status: Status, entry: Started) -> None:
    if entry.cause == "timeout" and status.may_have_work:
        status.note_silent_owner(entry.at_ms)
    # A task that kills or blocks its node would do so to one node after the other, so the coordinator limits these
    # counts. They are taken before ``leave_attempt`` erases what the task was doing.
    if status.was_computing:
        _, former_owner = status.epoch
        status.owner.count_loss(former_owner, entry.cause)
    if not status.is_bare:
        _take_over_operations(status, entry)
    status.owner.leave_attempt()
    status.owner.backoff = status.retry.requested_pause
    text = status.retry.text if status.retry.is_pending else start_text(entry.cause, status.owner.released)
    status.epoch = (entry.epoch, entry.node)
    status.starts += 1
    status.call_records.start(entry.code, entry.tree)
    status.submission.key_obstacle = ""
    status.began_ms = status.began_ms or entry.at_ms
    status.version = entry.version or status.version or None
    status.submission.keep_ms = entry.keep_ms
    status.owner.released = None
    status.retry.is_pending = False
    _event(status, text)


def _take_over_operations(status: Status, entry: Started) -> None:
    """Note what the former owner has left open: its leases, its waits, and the output of its steps."""
    if status.owner.released is None and entry.cause not in ("closed", "lost"):
        status.leases.on_silent_owner()
    if not entry.code:
        status.leases.on_unrecorded_owner()
    owner = status.owner
    only_waited = owner.waits and not owner.is_busy and not owner.is_backing_off
    if only_waited and not status.call_records.last_waits:
        status.call_records.last_waits = frozenset(owner.waits)
        status.call_records.waiting_code = status.call_records.code
    status.output.void(*status.output.emitting)


def _on_state_changed(status: Status, entry: StateChanged) -> None:
    if entry.state == "recovering":
        status.owner.is_orphaned = True
        _event(status, CAUSES["lost"])
        return
    status.owner.is_paused = entry.state == "paused"
    status.owner.backoff = None
    if entry.state == "processing":
        status.owner.waits.clear()
        status.retry.requested_pause = None
    question = status.first_question
    if status.owner.is_paused or question is None:
        _event(status, f"by {entry.by}" if entry.by else "")
    else:
        _question_event(status, question)


def _on_progress(status: Status, entry: Progress) -> None:
    if entry.progress is not None:
        status.progress = entry.progress
    if entry.text is not None:
        status.text = entry.text
    if entry.stored != NOTHING:
        _void_failed_steps(status)
    if entry.step_try is None:
        _event(status, status.text, entry)
        return
    status.output.add(entry.step_try)
    _event(status, status.text, entry)
    status.output.report_again_if_void(entry.step_try)


def _void_failed_steps(status: Status) -> None:
    """The output of a step's last try stays until an answer follows, since it may explain the task's failure."""
    if not status.is_bare:
        status.output.void(*(step for step in status.output.emitting if step in status.outcomes))


def _on_attempt_failed(status: Status, entry: AttemptFailed) -> None:
    status.owner.leave_attempt()
    status.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))
    status.tries += 1
    status.owner.backoff = entry
    status.retry.requested_pause = entry if entry.is_pause_requested else None
    status.retry.overdue = None
    status.operations.handlers.update(dict.fromkeys(entry.handlers, status.count))
    retries.forget_failures(status, entry.clears)
    retries.void_unfinished(status, list(status.output.emitting))
    status.call_records.forget_error_path()
    _event(status, entry.error)


def _on_ended(status: Status, entry: Ended) -> None:
    if entry.has_silent_owner:
        status.note_silent_owner(entry.at_ms)
    shown = status.end
    if shown is not None and (shown.state, entry.state) != ("canceled", "canceled"):
        # Callers have seen the first end, whatever has become of its clean-up.
        entry = replace(shown, error="; ".join(filter(None, (shown.error, entry.error))), is_cleaning_up=False)
    elif status.request.is_resumable and not status.is_in_saga:
        # In stored journals, a start after such an end is a retry, and not the rest of a clean-up.
        entry = replace(entry, is_cleaning_up=False)
    status.end = entry
    if not status.is_bare:
        status.question_records.of_children.open.clear()
    status.submission.keep_ms = entry.keep_ms or status.submission.keep_ms
    if status.task.role == "undo" and entry.state == "failed":
        # It waits for a person, however short the ``keep`` of its function is.
        status.submission.keep_ms = max(status.submission.keep_ms, KEEP_MS)
    if not entry.is_cleaning_up:
        _finish(status, entry)
    if shown is None:
        _event(status, entry.error, entry)


def _finish(status: Status, entry: Ended) -> None:
    status.owner.leave_attempt()
    status.call_records.hold = ""
    # A sealed record takes no entries, so that of a failed task stays open for a retry.
    status.is_final = entry.state != "failed" and not status.is_resumable and not entry.has_open_cleanup
    if status.has_undos:
        if entry.state == "completed" or entry.discards_undos or status.request.is_forced:
            status.undos.discard()
        status.is_final = not status.undos.pending
    status.owner.released = None
    status.retry.is_pending = False
    status.retry.was_resolved = False
    if entry.state == "completed":
        status.progress = 1.0
        _void_failed_steps(status)
    elif entry.state == "failed":
        status.attempts.append(Attempt(entry.error, entry.at_ms, entry.step, entry.traceback))


# -- operations --------------------------------------------------------------------------------------------------------


def _settle(status: Status, operation: str, entry: OutcomeEntry) -> bool:
    """Make ``entry`` the outcome of ``operation``. Return False if it already has one."""
    # An answer and a timeout can both be written. The function may have acted on the first, and a replay must
    # take the same branch.
    if operation in status.outcomes:
        return False
    status.outcomes[operation] = Outcome(status.count, entry)
    status.operations.frontier = operation
    status.owner.waits.pop(operation, None)
    status.operations.failed_tries.pop(operation, None)
    status.operations.handlers.pop(operation, None)
    status.inbox.waits.pop(operation, None)
    status.owner.reset_losses()
    return True


def _begin_wait(status: Status, operation: str) -> None:
    status.operations.track_if_unnamed(operation)
    status.owner.waits[operation] = None
    status.operations.frontier = operation


def _on_late_result(status: Status, entry: LateResult) -> None:
    if not status.lacks_result(entry):
        return
    if entry.name in status.outcomes:
        # The function may have acted on ``Uncertain``, so only a retry can replace that.
        status.onces.late_results[entry.name] = entry.completed
    elif status.is_over:
        _settle(status, entry.name, entry.completed)
    else:
        _apply(status, entry.completed)


def _on_asked(status: Status, entry: Asked) -> None:
    # Each attempt asks again, and an answer may be written just before that. Nothing would end such a wait.
    if entry.name in status.outcomes:
        return
    status.owner.waits[entry.name] = None
    status.operations.frontier = entry.name
    # The first entry counts, so that asking again does not move the deadline.
    question = status.question_records.own.setdefault(entry.name, entry)
    if status.question_records.of_children.open and question is status.first_question:
        # It takes the place of a child's question, which watchers that show one at a time must close first.
        _event(status, state="processing")
    _question_event(status, question)


def _on_timer_fired(status: Status, entry: TimerFired) -> None:
    operation = TIMER + entry.name
    status.operations.track_if_unnamed(operation)
    was_waiting = operation in status.owner.waits
    # The next try of a step repeats its sleeps. They have an outcome already, but the wait must end all the same.
    status.owner.waits.pop(operation, None)
    _settle(status, operation, entry)
    if was_waiting:
        _operation_event(status)


def _on_try_failed(status: Status, entry: TryFailed) -> None:
    status.output.void(entry.name)
    status.operations.add_failed_try(entry)
    status.call_records.forget_error_path(entry.name)


def _on_cancelled(status: Status, entry: Cancelled) -> None:
    operation = entry.operation
    status.operations.add_cancel(entry, status.count)
    status.inbox.waits.pop(operation, None)
    if operation in status.inbox.taken:
        retries.put_signals_back(status, [operation])
    if operation in status.owner.waits:
        del status.owner.waits[operation]
        _operation_event(status)


def _on_cleared(status: Status, entry: Cleared) -> None:
    operation = entry.operation
    match entry.what:
        case "cancel":
            retries.forget_cancel(status, operation)
            retries.void_unfinished(status, [operation])
        case "calls":
            retries.forget_call_order(status, operation)
        case "start":
            status.onces.begun.discard(operation)
        case "answer" if operation in status.outcomes:
            status.question_records.note_refusal(operation, entry.reason)
            del status.outcomes[operation]
            status.operations.filled.pop(operation, None)
            _operation_event(status, entry.reason)


def _on_checkpoint(status: Status, entry: Checkpoint) -> None:
    status.operations.results += 1
    status.checkpoint.stored = entry.stored
    status.checkpoint.position = status.count
    status.checkpoint.digests.update(entry.digests)
    status.inbox.saved_counts.update(entry.signals)
    status.call_records.expect_nothing()
    status.owner.reset_losses()
    # A replay continues from the checkpoint, so it would wait forever for the calls before it.
    status.operations.calls = {}
    status.timers.passed.clear()
    status.operations.frontier = ""
    # Unnamed waits are counted anew from here. A later sleep would find the outcome of an earlier one under its
    # name, and end at once. A wait that is still open keeps its name, unless that is a position (format 2).
    for operation in list(status.operations.unnamed):
        is_position = operation.removeprefix(TIMER).isdecimal()
        if operation not in status.owner.waits or is_position:
            retries.forget_wait(status, operation)
    _operation_event(status)


# -- events ------------------------------------------------------------------------------------------------------------


def _event(
    status: Status,
    text: str = "",
    entry: EntryWithValue | None = None,
    *,
    state: State | None = None,
    question: str | None = None,
) -> None:
    if status.end is not None and entry is not status.end:
        # The end is the last event, also if the clean-up continues.
        return
    # Events are counted even if they are not collected, so that ``seq`` means the same to every reader.
    status.seq += 1
    voided = () if status.is_bare else status.output.take_unreported()
    if status.events is None:
        return
    epoch, owner = status.epoch
    event = TaskEvent(
        seq=status.seq,
        state=state or status.state,
        progress=status.progress,
        epoch=epoch,
        node=owner,
        text=text,
        value=NOTHING if entry is None else entry.stored,
        question=question,
        is_parts=None if entry is None else entry.is_parts,
        step_try=entry.step_try if isinstance(entry, Progress) else None,
        voided=voided,
        is_report=isinstance(entry, Progress),
        refusal=status.question_records.refusals.get(entry.name, "") if isinstance(entry, Asked) else "",
    )
    status.events.append(event)


def _question_event(status: Status, asked: Asked) -> None:
    _event(status, asked.name, asked, question=asked.text or asked.name)


def _operation_event(status: Status, text: str = "", answer: Answered | ChildAnswered | None = None) -> None:
    question = status.first_question if status.owner.waits else None
    if question is not None and status.state == "waiting_input":
        # A watcher would take an event in the state "waiting_input" for a question. So the operation is reported
        # as "processing", and the open question is repeated after it.
        _event(status, text, answer, state="processing")
        _question_event(status, question)
    else:
        _event(status, text, answer)
