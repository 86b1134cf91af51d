"""The choices for a task that has failed in the block of a lock, once another caller has had that lock.

A finished step may have read what has changed since, or may have been the write. Only a person knows which.
"""

from __future__ import annotations

from collections.abc import Collection
from shlex import quote
from typing import TYPE_CHECKING

from mesh.extensions.tasks.journal import rewind
from mesh.extensions.tasks.journal.lease_records import FAILED_BLOCK

if TYPE_CHECKING:
    from mesh.extensions.tasks.journal.status import Status


def undecided(status: Status) -> list[int]:
    """Return the tokens of the blocks in which the task has failed, or for which it is held."""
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
    """Return the earliest finished step of these blocks from which the task can run again."""
    positions = {name: status.outcomes[name].position for name in _finished(status, tokens)}
    for name in sorted(positions, key=positions.__getitem__):
        is_candidate = status.is_repeatable(name) and positions[name] >= status.checkpoint_position
        if is_candidate and not rewind.obstacle(status, name):
            return name
    return None


def choices(status: Status, tokens: Collection[int]) -> str:
    """Name the commands that continue these blocks."""
    text = f"`gossamer task resolve {status.id} --accept` continues with the block's recorded results under a new lease"
    step = first_step(status, tokens)
    if step is None:
        return text
    command = f"gossamer task retry {status.id} --from-step {quote(step):.200}"
    return f"{text}; `{command}` runs that step and all later ones again"
