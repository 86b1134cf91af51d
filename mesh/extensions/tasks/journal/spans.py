"""The tracing spans of tasks and steps.

The ids of a task's span follow from its first entry. So each owner puts its steps below the same span, and the node
that ends the task exports that span, whichever nodes have died before.
"""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from hashlib import blake2b
from typing import NamedTuple

from gossamer.mesh.base.span_tree import STATE
from gossamer.mesh.extensions.tasks.journal.interface import TaskJournal
from gossamer.mesh.extensions.tasks.journal.status import Status
from gossamer.mesh.messaging.content.spans import ACTIVE, Parent, Span, Spans, between_in, error_text

_TASK_ID = re.compile("[0-9a-f]{20}")
_TIME_DIGITS = 12  # the hex digits of a trace id that hold the time; the other 20 hold the id of the task
_SPAN_DIGITS = 16


class SpanPlace(NamedTuple):
    """Where the span of a task is in its trace."""

    span: Parent
    parent_id: str  # the span in which the task was submitted, or ""


class TraceOrigin(NamedTuple):
    """The task that began a trace."""

    submitted_ms: int
    task_id: str


def place_of(status: Status) -> SpanPlace:
    """Return the ids of a task's span. A task that was submitted outside of any span begins a trace."""
    task = status.task
    # A task with a key has the same id each time that it is submitted. The time keeps their spans apart.
    identity = f"{status.id} {task.at_ms}".encode(errors="replace")
    digest = blake2b(identity, digest_size=18).hexdigest()
    span_id = digest[:_SPAN_DIGITS]
    parent = Parent.parse(task.trace) if task.trace else None
    if parent is not None:
        return SpanPlace(parent._replace(span_id=span_id, task=status.id), parent.span_id)
    # The id of the trace contains that of the task, so that ``origin_of`` finds the task without an index.
    time_part = task.at_ms % 16**_TIME_DIGITS
    task_part = status.id if _TASK_ID.fullmatch(status.id) else digest[_SPAN_DIGITS:]
    trace_id = f"{time_part:0{_TIME_DIGITS}x}{task_part}"
    return SpanPlace(Parent(trace_id, span_id, task=status.id), parent_id="")


def origin_of(trace_id: str) -> TraceOrigin:
    """Return the task that began this trace. The result has no meaning if no task began it."""
    return TraceOrigin(int(trace_id[:_TIME_DIGITS], 16), trace_id[_TIME_DIGITS:])


def attributes_of(status: Status) -> dict[str, str | int | bool]:
    """Return what a task's span shows besides its name and error."""
    attributes: dict[str, str | int | bool] = {}
    if error_of(status):
        kind, _, _ = status.error.partition(":")  # the class of an exception, or a word such as "expired"
        attributes["error.type"] = kind if kind.isidentifier() else status.state
    attributes[STATE] = status.state
    attributes["gossamer.namespace"] = status.task.namespace
    attributes["gossamer.task.starts"] = status.starts
    attributes["gossamer.task.failed_attempts"] = len(status.attempts)
    return attributes


def error_of(status: Status) -> str:
    """Return the error of a task's span, or "". A cancel is not an error."""
    if status.state not in ("failed", "rejected"):
        return ""
    return error_text(status.error) or status.state


@contextmanager
def task_span(spans: Spans, journal: TaskJournal) -> Iterator[None]:
    """Open the span for the work of one node on a task."""
    status = journal.status
    name = status.task.name
    own, parent_id = place_of(status)
    if status.retry.count:
        # The task's own span ended when the task failed, so a retry gets a new one below it.
        span = spans.span("retry", name, own)
    else:
        span = Span(spans, "task", name, own.trace_id, own.span_id, parent_id, own.task, None, own.flags, own.state)
        span.between_id = between_in(status.task.trace) if parent_id else ""
        submitted_ns = status.task.at_ms * 1_000_000 - spans.wall_offset_ns()
        # The clock of the submitter may be ahead, and a span must not start in the future.
        span.start_ns = min(spans.mono(), submitted_ns)
    with span:
        yield
        # The journal replaces its status when it reads the record again.
        status = journal.status
        if status.is_over:
            span.attributes = attributes_of(status)
            span.error = error_of(status)


def step_span(name: str, *, is_once: bool) -> AbstractContextManager[Span | None]:
    """Return the span for one try of a step, or an empty context if no span is active."""
    active = ACTIVE.get()
    if active is None:
        return nullcontext()
    return active.spans.span("once" if is_once else "step", name, active)
