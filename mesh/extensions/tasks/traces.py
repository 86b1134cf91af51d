"""Rebuilds tracing spans from task journals, so that a trace survives the nodes that held its spans in memory."""

import asyncio
import re
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress

from gossamer.mesh.base.errors import MeshError
from gossamer.mesh.base.span_tree import OPEN, TASK_ID, SpanRecord
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.core.extension import Context
from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.tasks.extension import TasksExtension
from gossamer.mesh.extensions.tasks.journal.errors import UnknownTask
from gossamer.mesh.extensions.tasks.journal.spans import attributes_of, error_of, origin_of, place_of
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.extensions.tasks.lookup import find_task
from gossamer.mesh.messaging.content.spans import error_text, name_of
from gossamer.transport.base import MILLISECOND

READ_S = 3.0  # for all journals of one trace
TASKS_MAX = 200  # journals that are read for one trace
DAY_MS = 86_400_000
OPERATIONS = {
    "step": "step", "try": "step", "once": "once", "question": "question", "sleep": "sleep", "attempt": "attempt",
    "started": "restart",
}  # fmt: skip
_TASK_ID = re.compile("[0-9a-f]{1,20}")


async def find_trace(context: Context, given: str) -> tuple[str, str] | None:
    """Return the ids of the trace and of the task that ``given`` names, if there is one. Raises ``NotSo``."""
    id = given.lower()
    engine = TasksExtension.of(context.node).engine
    try:
        with suppress(UnknownTask):
            task = await find_task(engine, id if _TASK_ID.fullmatch(id) else given)
            return place_of(task.known)[0].trace_id, task.id
    except ValueError as ambiguous:
        raise NotSo(f"{ambiguous}: give more of the id") from None
    return None


async def recorded_spans(
    context: Context, trace_id: str, task_id: str | None, kept: list[SpanRecord]
) -> tuple[list[SpanRecord], bool]:
    """Return what journals add to the spans that members have ``kept``, and whether that is complete."""
    origin = origin_of(trace_id)
    if task_id is None and origin.submitted_ms < context.now_ms() + DAY_MS:
        task_id = origin.task_id
    task_ids = [] if task_id is None else [task_id]
    task_ids += [str(span.attributes[TASK_ID]) for span in kept if TASK_ID in span.attributes]
    tasks, are_all = await _read_tasks(context.node, trace_id, task_ids)
    names = {str(peer.id): peer.name for peer in context.peers.values()}
    reported = {(span.attributes.get(TASK_ID), span.name, span.node) for span in kept}
    spans: list[SpanRecord] = []
    for status in tasks:
        spans += spans_in(status, reported, lambda id: names.get(id, id[:8]), context.now_ms())
    return spans, are_all and not any(status.recent.omitted for status in tasks)


async def _read_tasks(node: CoreNode, trace_id: str, ids: Iterable[str]) -> tuple[list[Status], bool]:
    """Those of the tasks, their parents and their children that are in the trace, and whether all could be read."""
    found: dict[str, Status | None] = {}
    wanted = dict.fromkeys(ids)

    async def read(id: str) -> None:
        with suppress(MeshError):
            try:
                status = await TasksExtension.of(node).engine.task(id).refresh()
            except UnknownTask:
                found[id] = None
                return
            found[id] = status if place_of(status)[0].trace_id == trace_id else None
            if found[id] is not None:
                wanted.update(dict.fromkeys(filter(None, (status.parent, *(each.id for each in status.children)))))

    asked = 0
    with suppress(TimeoutError):
        async with asyncio.timeout(READ_S):
            while level := [*wanted][asked:TASKS_MAX]:
                asked += len(level)
                await asyncio.gather(*map(read, level))
    return [status for id in wanted if (status := found.get(id)) is not None], len(found) == len(wanted)


def spans_in(
    status: Status, reported: Container[tuple[object, str, str]], named: Callable[[str], str], now_ms: int
) -> Iterator[SpanRecord]:
    """The task's span, and below it the lines of its timeline.

    ``reported`` has the task, name and node of the spans that members still keep: those are more exact, and have
    children. ``named`` gives the name of a node.
    """
    own, parent_id = place_of(status)

    def record(
        id: str,
        name: str,
        node: str,
        at_ms: int,
        end_ms: int | None,
        error: str,
        attributes: dict[str, str | int | bool],
    ) -> SpanRecord:
        is_task = id == own.span_id
        return SpanRecord(
            span_id=id,
            parent_id=(parent_id or None) if is_task else own.span_id,
            name=name,
            kind="consumer" if is_task else "internal",
            node=node,
            start_ns=at_ms * MILLISECOND,
            end_ns=max(at_ms, now_ms if end_ms is None else end_ms) * MILLISECOND,
            error=error_text(error) or None,
            attributes={TASK_ID: status.id, **attributes, **({OPEN: True} if end_ms is None else {})},
        )

    name = name_of("task", status.task.name)
    owner = named(status.epoch[1])
    yield record(own.span_id, name, owner, status.task.at_ms, status.ended_ms, error_of(status), attributes_of(status))
    starts = 0
    for number, line in enumerate(status.timeline, 1):
        starts += line.kind == "started"
        if line.kind not in OPERATIONS or line.at_ms is None or (line.kind == "started" and starts == 1):
            continue
        name = name_of(OPERATIONS[line.kind], line.name)
        node = named(line.node)
        if (status.id, name, node) not in reported:
            end_ms = None if line.outcome == "open" else line.at_ms + (line.duration_ms or 0)
            error = line.text or line.outcome if line.outcome in ("failed", "timeout") else ""
            cause = line.text if line.kind == "started" else ""
            id = f"{int(own.span_id, 16) ^ number:016x}"
            yield record(id, name, node, line.at_ms, end_ms, error, {"gossamer.cause": cause} if cause else {})
