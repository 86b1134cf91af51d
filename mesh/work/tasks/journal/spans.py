"""The spans of tasks and steps.

The ids of a task's span follow from its first entry. So each owner puts its steps below the same span, and the node
that ends the task exports that span, whichever nodes have died before.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from hashlib import blake2b
from typing import Protocol

from mesh.messaging.content.spans import ACTIVE, Parent, Span, Spans, between_in, error_text
from mesh.work.tasks.journal.status import Status

STATE = "gossamer.task.state"  # the attribute of a task's span that is set when the task has ended
_TASK_ID = re.compile("[0-9a-f]{20}")


class HasStatus(Protocol):
    @property
    def status(self) -> Status: ...


def place_of(status: Status) -> tuple[Parent, str]:
    """The span of a task, and the id of the span in which it was submitted, or "".

    A task without one begins a trace. Its id is the time of submission and the task's id, so it leads to the task.
    """
    task = status.task
    digest = blake2b(f"{status.id} {task.at_ms}".encode(errors="replace"), digest_size=18).hexdigest()
    if task.trace and (parent := Parent.parse(task.trace)) is not None:
        return parent._replace(span_id=digest[:16], task=status.id), parent.span_id
    id = status.id if _TASK_ID.fullmatch(status.id) else digest[16:]
    return Parent(f"{task.at_ms % (1 << 48):012x}{id}", digest[:16], task=status.id), ""


def origin_of(trace_id: str) -> tuple[int, str]:
    """The time of submission and the id of the task that began this trace, if a task did."""
    return int(trace_id[:12], 16), trace_id[12:]


def attributes_of(status: Status) -> dict[str, str | int | bool]:
    """What a task's span shows besides its name and error."""
    kind = status.error.partition(":")[0]  # the class of an exception, or a word such as "expired"
    return {
        **({"error.type": kind if kind.isidentifier() else status.state} if error_of(status) else {}),
        STATE: status.state,
        "gossamer.namespace": status.task.namespace,
        "gossamer.task.starts": status.starts,
        "gossamer.task.failed_attempts": len(status.attempts),
    }


def error_of(status: Status) -> str:
    return error_text(status.error) or status.state if status.state in ("failed", "rejected") else ""


@contextmanager
def task_span(spans: Spans, journal: HasStatus) -> Iterator[None]:
    """Around the work of one node on a task. After ``retry``, the task's span is over, and the work gets its own."""
    status, name = journal.status, journal.status.task.name
    own, parent_id = place_of(status)
    if status.retries:
        span = spans.span("retry", name, own)
    else:
        span = Span(spans, "task", name, own.trace_id, own.span_id, parent_id, own.task, None, own.flags, own.state)
        span.between_id = between_in(status.task.trace) if parent_id else ""
        span.start_ns = min(spans.mono(), status.task.at_ms * 1_000_000 - spans.wall_offset_ns())
    with span:
        yield
        if (status := journal.status).is_over:
            span.attributes, span.error = attributes_of(status), error_of(status)


def step_span(name: str, *, is_once: bool) -> AbstractContextManager[Span | None]:
    """Around one try of a step."""
    active = ACTIVE.get()
    return nullcontext() if active is None else active.spans.span("once" if is_once else "step", name, active)
