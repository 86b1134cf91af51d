"""The part of ``survives()`` that checks that a task's compensations (``ctx.undo``) complete and are idempotent."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
    from gossamer.mesh.extensions.tasks.journal.status import Status
    from gossamer.mesh.node import Node

POLL_S = 0.5  # it doubles, since each check interrupts the skipping of idle time


async def undo_problem(node: Node, id: str, within: float) -> str:
    """Describe an undo of this task or one below it that does not complete, or not twice. Returns "" if all do."""
    from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask

    task = node.task(id)
    try:
        status = await _at_rest(task, within)
    except UnknownTask:
        return ""  # its ``keep`` is over
    for child in status.children:
        if not child.detached and (problem := await undo_problem(node, child.id, within)):
            return problem
    if status.is_undoing and (error := await _last_error(node, status.undos.started)):
        name = status.undos.pending[-1].name
        return f"the undo {name!r} keeps failing with {error}. It must tolerate an effect that never happened"
    if status.is_undoing:
        return f"after {within:g} s, {task.reason}. Give `agents=` for an undo of another agent"
    for end in status.undos.ends.values():
        if end.state != "completed":
            return f"the undo {end.name!r} ended with {end.error}. It must tolerate an effect that never happened"
        with suppress(UnknownTask):
            first = (await node.task(end.id).refresh()).task
            again = await _at_rest(await node.submit(first.name, first.arguments, namespace=first.namespace), within)
            if again.state != "completed":
                return f"the undo {end.name!r} is {again.state} when it is repeated: {again.error}"
    return ""


async def _last_error(node: Node, id: str) -> str:
    """Return the error after which a running undo is tried again, or ""."""
    if not id:
        return ""
    status = await node.task(id).refresh()
    errors = [attempt.error for attempt in status.attempts]
    errors += [tries.last.error for tries in status.operations.failed_tries.values()]
    return errors[-1] if errors else ""


async def _at_rest(task: TaskHandle, within: float) -> Status:
    """Return the status when the task and its undos have ended, or after ``within`` seconds."""
    from gossamer.mesh.extensions.storage.errors import KeepersUnreachable

    pause_s = POLL_S
    while True:
        with suppress(KeepersUnreachable):  # until the fault is over
            await task.refresh()
        if (task.known.is_over and not task.known.is_cleaning_up) or within <= 0:
            return task.known
        await asyncio.sleep(min(pause_s, within))
        within -= pause_s
        pause_s *= 2
