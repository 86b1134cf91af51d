"""Decides what the coordinator of a task does next: find a node for it, wait, or end it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from mesh.work.tasks.journal.entries import Ended
from mesh.work.tasks.journal.errors import NOW_PRIVATE
from mesh.work.tasks.journal.head import ENDED, Head
from mesh.work.tasks.journal.status import FAILED_KEEP_MS, was_computing

DEATHS_MAX = 3  # owners that may die while they run a task, without any progress in between
SILENCES_MAX = 10  # the same for owners that fell silent and came back: the task may block their event loop

Owner: TypeAlias = Literal["none", "alive", "closed", "timeout", "left", "lost"]
"""What is known of the node that owns a task. "timeout": it is silent; "lost": it is alive and does not run the task,
as after a restart."""


@dataclass(frozen=True, slots=True)
class Situation:
    """What the coordinator knows beside the head of the record.

    ``is_committed``: all of the record is known to be final. ``still_silent``: how many of the former owners that fell
    silent have not returned. ``is_delayed``: the delay of a release has not passed. ``can_run``: an agent takes it.
    ``is_early``: its start time has not come. ``is_exposed``: its namespace is private, and its record is not.
    """

    owner: Owner
    now_ms: int
    is_committed: bool = True
    still_silent: int = 0
    is_delayed: bool = False
    can_run: bool = True
    is_early: bool = False
    is_exposed: bool = False


@dataclass(frozen=True, slots=True)
class Wait:
    """Do nothing until something changes, or until this wall time."""

    until_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Assign:
    """Find a node that runs it. ``cause``: what became of its owner."""

    cause: str


@dataclass(frozen=True, slots=True)
class Finish:
    """Write its end in place of an owner. None: commit the end that it has."""

    entry: Ended | None


Decision: TypeAlias = Wait | Assign | Finish


def decide(head: Head, known: Situation) -> Decision:
    """What to do about the task with this head."""
    owner, now_ms = known.owner, known.now_ms
    if head.state in ENDED:
        if not known.is_committed:
            return Wait() if owner == "alive" else Finish(None)
        until_ms = (head.ended_ms or 0) + (head.keep_ms or FAILED_KEEP_MS if head.state == "failed" else 0)
        return Wait(until_ms) if now_ms < until_ms else Finish(Ended("failed", now_ms))
    if head.left:
        owner = "left"
    if owner == "alive":
        return Wait()
    if known.is_exposed:
        return Finish(Ended("failed", now_ms, error=NOW_PRIVATE))
    has_died = owner in ("closed", "lost", "timeout") and was_computing(head)
    is_deadly = has_died and (
        head.deaths + known.still_silent + 1 >= DEATHS_MAX or head.deaths + len(head.silent) + 1 >= SILENCES_MAX
    )
    if head.request == "cancel":
        if head.starts and known.can_run and not (is_deadly or known.is_delayed):
            return Assign(owner)  # so that its `finally` blocks run
        note = "its clean-up did not run: no node could run it" if head.starts else ""
        return Finish(canceled(head.request_by, now_ms, note))
    if known.is_early:
        return Wait(head.start_ms)
    if head.until_ms is not None and now_ms >= head.until_ms and not head.starts:
        return Finish(Ended("failed", now_ms, error="expired: no agent began it in time"))
    if is_deadly:
        count = max(DEATHS_MAX, head.deaths + len(head.silent) + 1)
        return Finish(Ended("failed", now_ms, error=f"{count} nodes died while they ran it"))
    if head.request == "pause" or known.is_delayed:
        return Wait(head.until_ms)
    return Assign("retry" if head.request == "retry" and head.left else "" if owner == "none" else owner)


def canceled(by: str, now_ms: int, note: str = "") -> Ended:
    """The end of a task after a cancel."""
    return Ended("canceled", now_ms, error="; ".join(filter(None, (f"canceled by {by}" if by else "", note))))
