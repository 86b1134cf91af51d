"""Decides what the coordinator of a task does next: find a node for it, wait, or end it."""

from dataclasses import dataclass
from typing import Literal, TypeAlias

from msgspec.structs import replace

from gossamer.mesh.extensions.tasks.journal.entries import Ended
from gossamer.mesh.extensions.tasks.journal.errors import NOW_PRIVATE
from gossamer.mesh.extensions.tasks.journal.head import ENDED, Head, decode_head
from gossamer.mesh.extensions.tasks.journal.status import KEEP_MS

DEATHS_MAX = 3  # owners that may die while they run a task, without any progress in between
SILENCES_MAX = 10  # the same for owners that fell silent and returned: the task may block their event loop
CLEANUP_WAIT_MS = KEEP_MS  # a clean-up waits this long for an agent, as long as an ended task usually stays
SKIPPED = "its clean-up was skipped"

Owner: TypeAlias = Literal["none", "alive", "closed", "timeout", "left", "lost"]
"""What is known of the node that owns a task.

It is "closed" if its process has ended, "timeout" if it is silent, and "left" if it has shut down gracefully or
released the task. It is "lost" if it is alive and does not run the task, as after a restart.
"""


@dataclass(frozen=True, slots=True)
class Situation:
    """What the coordinator knows beside the head of the record."""

    owner: Owner
    now_ms: int
    is_committed: bool = True  # all of the record is known to be final
    still_silent: int = 0  # how many of the former owners that fell silent have not returned
    is_delayed: bool = False  # the delay after a release has not passed
    can_run: bool = True  # there is an agent for its clean-up; this matters only after a cancel
    is_restored: bool = False  # its record is from a backup
    is_early: bool = False  # its start time has not come
    is_exposed: bool = False  # its namespace is private, and its record is not


@dataclass(frozen=True, slots=True)
class Wait:
    """Do nothing until something changes, or until this wall time."""

    until_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Assign:
    """Find a node that runs the task. ``cause`` is what became of its owner."""

    cause: str


@dataclass(frozen=True, slots=True)
class Finish:
    """Write the task's end in place of an owner. With None, commit the end that it has."""

    entry: Ended | None


@dataclass(frozen=True, slots=True)
class Compensate:
    """Run the task's undos."""


type Decision = Wait | Assign | Finish | Compensate


def open_head(raw: bytes) -> Head:
    """Decode a head for the coordinator, to which a task is open until its clean-up has ended."""
    head = decode_head(raw)
    if head.cleanup_state is None:
        return head
    # A task may fail before its owner learns of a cancel. It then has no clean-up that a node could continue.
    return replace(head, state=head.cleanup_state, request="resume" if head.state == "failed" else head.request)


def decide(head: Head, known: Situation) -> Decision:
    """Return what to do about the task with this head, which comes from ``open_head``."""
    if head.state in ENDED:
        return _decide_ended(head, known)
    owner: Owner = "left" if head.left else known.owner
    decision = _decide_open(head, known, owner)
    # Behind a partition the owner may still be working, and the undos must not overtake that.
    may_work = owner == "timeout" and (head.was_computing or head.cleanup_state is not None)
    if may_work and isinstance(decision, Finish) and decision.entry is not None:
        return Finish(replace(decision.entry, has_silent_owner=True))
    return decision


def _decide_open(head: Head, known: Situation, owner: Owner) -> Decision:
    now_ms = known.now_ms
    if owner == "alive":
        return Wait()
    if head.cleanup_state is not None and head.request != "cancel":
        # It has failed, and its owner only waited for a ``once`` or a thread. No other node may run the function again.
        return Finish(Ended("failed", now_ms))
    # Its further steps would be written to a record that members outside of the namespace keep.
    if known.is_exposed:
        return Finish(Ended("failed", now_ms, error=NOW_PRIVATE))
    is_poison = _is_poison(head, owner, known.still_silent)
    # A cancel comes before all reasons to wait, so that it also ends a delayed task at once.
    if head.request == "cancel":
        return _decide_canceled(head, known, owner, is_poison=is_poison)
    if known.is_early:
        return Wait(head.start_ms)
    has_expired = not head.starts and head.until_ms is not None and now_ms >= head.until_ms
    if has_expired:
        return Finish(Ended("failed", now_ms, error="expired: no agent began it in time"))
    if is_poison:
        count = max(DEATHS_MAX, head.deaths + len(head.silent) + 1)
        return Finish(Ended("failed", now_ms, error=f"{count} nodes died while they ran it"))
    if head.request == "pause" or known.is_delayed:
        return Wait(head.until_ms)
    if head.request == "retry" and head.left:
        return Assign("retry")
    return Assign("" if owner == "none" else owner)


def _decide_canceled(head: Head, known: Situation, owner: Owner, *, is_poison: bool) -> Decision:
    """Decide about a canceled task that no node runs. If it has begun, it needs one for its ``finally`` blocks."""
    by = head.request_by
    if not head.starts or head.is_forced:
        return Finish(canceled(by, known.now_ms, SKIPPED if head.starts else ""))
    deadline_ms = None if head.ended_ms is None else head.ended_ms + CLEANUP_WAIT_MS
    can_run = known.can_run and not known.is_delayed
    has_expired = not can_run and deadline_ms is not None and known.now_ms >= deadline_ms
    has_undos = head.next_undo is not None
    # The clean-up of a restored task could undo work that has succeeded after the backup.
    if has_undos and known.is_restored:
        end = canceled(by, known.now_ms, "its undos did not run, since it may have completed after the backup")
        return Finish(replace(end, discards_undos=True))
    if has_undos and (is_poison or not can_run):
        return Finish(canceled(by, known.now_ms, "no node could run its function, so only its undos clean up"))
    if has_expired or is_poison or known.is_restored:
        return Finish(canceled(by, known.now_ms, "its clean-up did not run: no node could run it"))
    if can_run:
        return Assign(owner)
    if head.cleanup_state is not None:
        return Wait(deadline_ms) if known.is_committed else Finish(None)
    if head.is_resumable:
        # The retry of its parent depends on what the clean-up has done, so the task ends only after that.
        return Wait()
    return Finish(replace(canceled(by, known.now_ms), is_cleaning_up=True))


def _decide_ended(head: Head, known: Situation) -> Decision:
    """Decide about a task that has ended, and whose record is not sealed yet."""
    if not known.is_committed:
        # Callers wait until the end is committed. An owner that is alive does that itself, and a claim would fence it.
        return Wait() if known.owner == "alive" else Finish(None)
    if head.next_undo is not None:
        return Compensate()
    seal_ms = head.ended_ms or 0
    if head.state == "failed" or head.is_resumable:
        # A sealed record takes no entries, so the task could not be retried.
        seal_ms += head.keep_ms or KEEP_MS
    if known.now_ms < seal_ms:
        return Wait(seal_ms)
    # A second end only seals the record. The outcome remains that of the first.
    return Finish(Ended("failed", known.now_ms))


def _is_poison(head: Head, owner: Owner, still_silent: int) -> bool:
    """Whether the task seems to crash or block its owners. It would do that to every node in turn."""
    if owner not in ("closed", "lost", "timeout") or not head.was_computing:
        return False
    # The head counts the loss of an owner only at the next start.
    deaths = head.deaths + 1
    # A silent owner that has returned may only have been behind a partition, so it counts against the higher limit.
    # So do all losses of an undo, since a wrong verdict would leave an effect in place.
    return (deaths + still_silent >= DEATHS_MAX and not head.is_undo) or deaths + len(head.silent) >= SILENCES_MAX


def canceled(by: str, now_ms: int, note: str = "") -> Ended:
    """Return the last entry of a task that was canceled."""
    parts = [f"canceled by {by}"] if by else []
    if note:
        parts.append(note)
    return Ended("canceled", now_ms, error="; ".join(parts))
