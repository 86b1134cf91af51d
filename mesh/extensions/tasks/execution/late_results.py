"""Saves the result of a ``once`` that has returned after another node took its task over."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from mesh.base.errors import MeshError
from mesh.base.loggers import escaping_logger
from mesh.extensions.tasks.journal.entries import LateResult, StepCompleted
from mesh.extensions.tasks.journal.interface import Journal

WRITE_S = 30.0  # the node has just reached the keepers, since it has learned of the new owner from them

log = escaping_logger("gossamer.tasks")


async def save_late_result(journal: Journal, result: StepCompleted, epoch: int) -> None:
    """Write ``result`` of the owner of ``epoch`` to ``journal``, which is new, and log what follows from that."""
    entry = LateResult(
        result.name, result.stored, epoch, result.inner, result.at_ms, result.duration_ms, result.reading
    )
    # A line of a minority could be replaced, and no node would repeat it.
    journal.is_exclusive = True
    is_saved = False
    with suppress(MeshError, TimeoutError):
        async with asyncio.timeout(WRITE_S):
            is_saved = await journal.finish(entry, lambda: journal.status.lacks_result(entry))
    status = journal.status
    if not status.has_failed(result.name):
        return
    if is_saved:
        remedy = f"if the task has failed for that, `gossamer task retry {status.id}` continues it with this result"
    else:
        remedy = "its result could not be recorded, and it must not run again"
    text = "the `once` %.200r of the task %s has returned here, but another node has taken it for uncertain; %s"
    log.warning(text, result.name, status.id, remedy)
