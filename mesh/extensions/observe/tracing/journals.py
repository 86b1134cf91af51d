"""Spans from the journal of a task. These outlast the nodes that ran it, and their memory."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator

from mesh.extensions.observe.tracing.reports import name_of
from mesh.extensions.observe.tracing.tree import OPEN, TASK_ID, SpanRecord
from mesh.extensions.tasks.journal.spans import attributes_of, error_of, place_of
from mesh.extensions.tasks.journal.status import Status
from mesh.messaging.content.spans import error_text

MILLISECOND = 1_000_000
OPERATIONS = {
    "step": "step", "try": "step", "once": "once", "question": "question", "sleep": "sleep", "attempt": "attempt",
    "started": "restart",
}  # fmt: skip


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
