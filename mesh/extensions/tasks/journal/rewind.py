"""Decides what ``retry(from_step=…)`` runs again. It repeats no ``once`` and no child."""

from __future__ import annotations

from typing import TYPE_CHECKING

from mesh.extensions.tasks.journal.entries import ChildCreated, Joined, Sampled, StepCompleted, StepFailed

if TYPE_CHECKING:
    from mesh.extensions.tasks.journal.status import Status

NAMES_SHOWN = 10


def _ended_steps(status: Status) -> dict[str, StepCompleted | StepFailed]:
    entries = (outcome.entry for outcome in status.outcomes.values())
    return {entry.name: entry for entry in entries if isinstance(entry, StepCompleted | StepFailed)}


def obstacle(status: Status, step: str) -> str:
    """Return why the task cannot run again from ``step``, or ""."""
    steps = _ended_steps(status)
    if step in status.begun or any(step in steps[once].inner for once in status.begun & steps.keys()):
        return f"{step!r:.200} is a `once` or a part of one. Only `resolve` repeats that, if it has no result"
    if step not in steps:
        names = [f"{name!r:.80}" for name in steps if name not in status.begun]
        remedy = f"its last steps are {', '.join(names[-NAMES_SHOWN:])}" if names else "retry it without a step"
        return f"it has no step {step!r:.200} that has ended; {remedy}"
    if status.outcomes[step].position < status.checkpoint_position:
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
        if (outcome.position >= first or name in inner) and not isinstance(outcome.entry, ChildCreated | Joined)
    ]
    operations += [name for name, position in status.cancel_positions.items() if position >= first or name in inner]
    # A question that is still open shows data that the step may now replace.
    waits = (*status.questions, *status.timers)
    operations += [name for name in waits if name not in status.outcomes and name not in status.cancelled]
    effects = {*status.begun, *status.child_records}
    kept = effects | _samples_before(status, effects)
    return [name for name in operations if name not in kept]


def _samples_before(status: Status, effects: set[str]) -> set[str]:
    """Return the times and ids that one of ``effects`` may have used."""
    outcomes = status.outcomes
    last = max((outcomes[name].position if name in outcomes else status.count for name in effects), default=0)
    return {
        name for name, outcome in outcomes.items() if isinstance(outcome.entry, Sampled) and outcome.position < last
    }
