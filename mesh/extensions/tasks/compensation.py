"""Runs the undos of a task that has failed or was canceled: the last one first, each as a task of its own.

The coordinator of the task does this, so it needs neither a replay nor an agent for that task. Each undo has its id
from the moment it is recorded, and its start and end are written with a majority. So the next coordinator finds the
same task, and continues from there.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import chain
from typing import TYPE_CHECKING

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.handler_ends import wait_for_handlers
from gossamer.mesh.extensions.storage.errors import KeepersUnreachable
from gossamer.mesh.extensions.tasks.api.handle import TaskHandle
from gossamer.mesh.extensions.tasks.execution.children import BACKOFF_STREAM
from gossamer.mesh.extensions.tasks.journal.advice import undo_failure
from gossamer.mesh.extensions.tasks.journal.child_records import Child
from gossamer.mesh.extensions.tasks.journal.entries import UndoEnded, UndoRecorded, UndoStarted
from gossamer.mesh.extensions.tasks.journal.errors import TaskFailed, TaskOver, UnknownTask
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.journal.submission import Submission
from gossamer.mesh.extensions.tasks.journal.wire import RUNNING
from gossamer.transport.backoff import Backoff
from gossamer.transport.identity import NodeId
from gossamer.transport.upkeep import Upkeep

if TYPE_CHECKING:
    from gossamer.mesh.extensions.tasks.engine import Engine

POLL_S = 0.05  # the first pause while a child still runs; it doubles
POLL_MAX_S = 5.0
UNREACHABLE_S = 60.0  # guess: for a child whose keepers are down. One that was removed looks the same meanwhile
OTHER_NODE_S = 3600.0  # as long as an owner waits for a ``once`` of its own
ERROR_CHARS_MAX = 500

log = escaping_logger("gossamer.tasks")


async def compensate(engine: Engine, journal: TaskJournal) -> None:
    """Open the journal, and run the undos that are due. After a ``MeshError`` or a cancel this can be repeated."""
    journal.is_exclusive = True
    try:
        await journal.open()
        if not journal.status.is_undoing:
            await journal.update_head()
        elif not journal.status.undos.started:
            await _wait_for_effects(engine, journal.status)
        while journal.status.is_undoing and not journal.is_lost:
            await _run_next(engine, journal)
    finally:
        journal.close()


async def _run_next(engine: Engine, journal: TaskJournal) -> None:
    undo = journal.status.undos.pending[-1]
    is_first = journal.status.undos.started != undo.id
    # This commits the end of the task too. A forced cancel may come first, and the entry then has no effect.
    is_written = await journal.write_last(UndoStarted(undo.id) if is_first else None, decision=True)
    parent = journal.status
    if not is_written or not parent.undos.is_next(undo.id):
        return
    if parent.request.is_forced:
        end = await _cancel(engine.task(undo.id), undo, parent.request.by)
    else:
        submission = Submission(
            name=undo.task,
            namespace=undo.namespace,
            stored=await journal.load(undo.stored),
            priority=parent.task.priority,
            queued_ms=parent.task.queued_ms or parent.task.start_ms or parent.task.at_ms,
            by=parent.task.by,
            id=undo.id,
            parent=parent.id,
            trace=undo.trace,
            preference=undo.preference,
            role="undo",
        )
        if not engine.agents_for(undo.namespace, undo.task):
            text = "the undos of the task %s wait for an agent that offers %r; `gossamer task cancel %s` skips that one"
            log.warning(text, parent.id, undo.task, undo.id)
        # The limit of pending tasks does not apply, since the undo takes the place of its parent.
        handle = await engine.create(submission, is_first=is_first, is_admitted=True, caller=parent.task.caller)
        end = await _end_of(handle, undo)
    if end.state != "completed":
        log.warning("in the task %s (%.200r), %s", parent.id, parent.task.name, undo_failure(end))
    await journal.write_last(end, decision=True)


async def _end_of(handle: TaskHandle, undo: UndoRecorded) -> UndoEnded:
    with suppress(TaskFailed):
        await handle.stored_result(is_firm=True)
    status = handle.known
    error = status.error[:ERROR_CHARS_MAX]
    return UndoEnded(undo.id, undo.name, status.state, error, status.task.at_ms, status.ended_ms or 0)


async def _cancel(handle: TaskHandle, undo: UndoRecorded, by: str) -> UndoEnded:
    try:
        with suppress(TaskOver):
            await handle.cancel(by, force=True)
    except UnknownTask:
        return UndoEnded(undo.id, undo.name, "canceled")
    return await _end_of(handle, undo)


async def _wait_for_effects(engine: Engine, parent: Status) -> None:
    """Return when ``parent`` and the tasks below it can have no effect any more. Its end has canceled the open ones."""
    for owner, at_ms in parent.owner.silent_at:
        left_s = await _left_s(engine, at_ms)
        await wait_for_handlers(engine.context, NodeId.parse(owner), parent.id, left_s, RUNNING)
    for node in dict.fromkeys(chain(*parent.undos.reached.values())):
        left_s = await _left_s(engine, parent.ended_ms or 0)
        await wait_for_handlers(engine.context.root, NodeId.parse(node), parent.id, left_s)
    for child in [*parent.child_records.values()]:
        is_complete = child.end is not None and child.end.state == "completed"
        if not child.started.is_detached and not is_complete:
            with suppress(UnknownTask, KeepersUnreachable):
                await _wait_for_effects(engine, await _at_rest(engine, child))


async def _left_s(engine: Engine, since_ms: int) -> float:
    """Return how much longer to wait for another node, if the wait began at ``since_ms``."""
    return OTHER_NODE_S - max(0, await engine.store.records.clock.now_ms() - since_ms) / 1000


async def _at_rest(engine: Engine, child: Child) -> Status:
    """Return the status of a child when its function and its undos have ended, or no node can run that function."""
    loop = asyncio.get_running_loop()
    handle = engine.task(child.started.id)
    backoff = Backoff(POLL_S, POLL_MAX_S, engine.context.rng(BACKOFF_STREAM))
    reached_at = loop.time()
    while True:
        try:
            status = await handle.refresh()
        except KeepersUnreachable:
            if loop.time() - reached_at > UNREACHABLE_S:
                raise
        else:
            reached_at = loop.time()
            is_stopped = status.is_finished or (status.is_over and not engine.can_run(status))
            if is_stopped and not status.undos.pending:
                return status
            if not status.is_over and status.request.do != "cancel":
                # Its creation has overtaken the end of its parent, or a person has retried it.
                with suppress(MeshError):
                    await handle.cancel(f"the undos of its parent {status.parent}")
        # This polls, since the answer also depends on the agents.
        with Upkeep():
            await asyncio.sleep(backoff.next_s())
