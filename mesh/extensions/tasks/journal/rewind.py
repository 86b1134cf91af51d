"""Decides what ``retry(from_step=…)`` runs again. It repeats no ``once`` and no child.

If a task has failed while holding a lock that another caller has had since, a finished step may have read what has
changed, or may have been the write. Only a person knows which, so the task offers choices.
"""

from __future__ import annotations

from collections.abc import Collection
from shlex import quote
from typing import TYPE_CHECKING

from gossamer.mesh.extensions.tasks.journal.entries import (
    ChildCreated,
    Joined,
    Sampled,
    StepCompleted,
    StepFailed,
    UndoRecorded,
)
from gossamer.mesh.extensions.tasks.journal.lease_records import FAILED_BLOCK

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.journal.status import Status

NAMES_SHOWN = 10


def _ended_steps(status: Status) -> dict[str, StepCompleted | StepFailed]:
    entries = (outcome.entry for outcome in status.outcomes.values())
    return {entry.name: entry for entry in entries if isinstance(entry, StepCompleted | StepFailed)}


def obstacle(status: Status, step: str) -> str:
    """Return why the task cannot run again from ``step``, or ""."""
    steps = _ended_steps(status)
    if step in status.onces.begun or any(step in steps[once].inner for once in status.onces.begun & steps.keys()):
        return f"{step!r:.200} is a `once` or a part of one. Only `resolve` repeats that, if it has no result"
    if step not in steps:
        names = [f"{name!r:.80}" for name in steps if name not in status.onces.begun]
        remedy = f"its last steps are {', '.join(names[-NAMES_SHOWN:])}" if names else "retry it without a step"
        return f"it has no step {step!r:.200} that has ended; {remedy}"
    if status.outcomes[step].position < status.checkpoint.position:
        return f"it has saved a checkpoint since {step!r:.200}; choose a later step, or submit a new task"
    return ""


def operations_from(status: Status, step: str) -> list[str]:
    """Return ``step``, the calls inside it, and all that had not ended before it, except what has to stay."""
    first = status.outcomes[step].position
    entry = _ended_steps(status)[step]
    inner = set(entry.inner)
    operations = [
        name
        for name, outcome in status.outcomes.items()
        if (outcome.position >= first or name in inner)
        and not isinstance(outcome.entry, ChildCreated | Joined | UndoRecorded)
    ]
    operations += [
        name for name, position in status.operations.cancel_positions.items() if position >= first or name in inner
    ]
    # A question that is still open shows data that the step may now replace.
    waits = (*status.question_records.own, *status.timers.sleeps)
    operations += [name for name in waits if name not in status.outcomes and name not in status.operations.cancelled]
    effects = {*status.onces.begun, *status.child_records}
    kept = effects | _samples_before(status, effects)
    return [name for name in operations if name not in kept]


def _samples_before(status: Status, effects: set[str]) -> set[str]:
    """Return the times and ids that one of ``effects`` may have used."""
    outcomes = status.outcomes
    last = max((outcomes[name].position if name in outcomes else status.count for name in effects), default=0)
    return {
        name for name, outcome in outcomes.items() if isinstance(outcome.entry, Sampled) and outcome.position < last
    }


def undecided_blocks(status: Status) -> list[int]:
    """Return the fencing tokens of the critical sections in which the task has failed, or for which it is held."""
    if status.end is not None:
        clears = () if status.is_final else status.end.clears
        return [int(name.removeprefix(FAILED_BLOCK)) for name in clears if name.startswith(FAILED_BLOCK)]
    retried = status.leases.retried
    is_held = status.call_records.hold and any(record.state == "lost" for record in retried)
    return [record.token for record in retried] if is_held else []


def _finished(status: Status, tokens: Collection[int]) -> list[str]:
    inside = (name for (_, name), token in status.leases.tokens.items() if token in tokens)
    return [name for name in inside if not status.has_failed(name)]


def has_results(status: Status, tokens: Collection[int]) -> bool:
    """Return whether a result or a checkpoint was recorded under one of these leases."""
    records = (record for record in status.leases.by_token.values() if record.token in tokens)
    return any(record.has_checkpoint for record in records) or bool(_finished(status, tokens))


def first_step(status: Status, tokens: Collection[int]) -> str | None:
    """Return the earliest finished step of these critical sections from which the task can run again."""
    positions = {name: status.outcomes[name].position for name in _finished(status, tokens)}
    for name in sorted(positions, key=positions.__getitem__):
        is_candidate = status.is_repeatable(name) and positions[name] >= status.checkpoint.position
        if is_candidate and not obstacle(status, name):
            return name
    return None


def choices(status: Status, tokens: Collection[int]) -> str:
    """Name the commands that continue these critical sections."""
    text = f"`gossamer task resolve {status.id} --accept` continues with the block's recorded results under a new lease"
    step = first_step(status, tokens)
    if step is None:
        return text
    command = f"gossamer task retry {status.id} --from-step {quote(step):.200}"
    return f"{text}; `{command}` runs that step and all later ones again"
