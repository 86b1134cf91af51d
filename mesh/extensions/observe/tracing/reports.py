"""Selects the stored spans with which a member responds to a trace query."""

from collections.abc import Iterable
from heapq import nlargest
from itertools import islice

import msgspec

from gossamer.mesh.base.span_tree import OPEN, TASK_ID, Report, SpanRecord
from gossamer.mesh.core.extension import Context
from gossamer.mesh.messaging.content.spans import Span, name_of, valid
from gossamer.transport.identity import NodeId

SEARCHED_MAX = 5000  # spans, for a list of the latest traces: about 10 ms
REPORT_BYTES_MAX = 200_000  # fits one message, and holds about 700 spans

KINDS = {
    "request": "client", "stream": "client", "send": "producer", "publish": "producer", "broadcast": "producer",
    "handle": "server", "receive": "consumer", "gateway": "server", "client": "server", "task": "consumer",
}  # fmt: skip


def kind_of(span: Span) -> str:
    return KINDS.get(span.operation, "internal")


def attributes_of(span: Span, context: Context) -> dict[str, str | int | bool]:
    found: dict[str, str | int | bool] = valid(span.attributes or {})
    if span.task:
        found[TASK_ID] = span.task
    if span.peer is not None:
        peer = context.peers.get(id := NodeId(span.peer))
        found["gossamer.peer"] = id.short if peer is None else peer.name
    return found


def spans_of(context: Context, trace_id: str) -> Report:
    """The spans of one trace, the oldest first."""
    found = {each.span_id: each for each in context.spans.of_trace(trace_id)}
    return _report(context, sorted(found.values(), key=lambda each: each.start_ns))


def latest(context: Context, count: int, *, has_failed: bool) -> Report:
    """The outermost span on this node of each of its last ``count`` traces; or of the last ones that failed here."""
    found: dict[str, Span] = {}
    for each in islice(context.spans.latest(has_failed=has_failed), SEARCHED_MAX):
        known = found.get(each.trace_id)  # a task that returns to this node has the same span again, and that counts
        if known is None or (each.start_ns < known.start_ns and each.span_id != known.span_id):
            found[each.trace_id] = each
    return _report(context, nlargest(count, found.values(), key=lambda each: each.start_ns))


def _report(context: Context, spans: Iterable[Span]) -> Report:
    offset_ns = context.spans.wall_offset_ns()
    now_ns = context.spans.mono()
    since_ns = context.spans.ended.dropped_ns and context.spans.ended.dropped_ns + offset_ns
    found: list[tuple[str, SpanRecord]] = []
    size = 0
    for each in spans:
        attributes = attributes_of(each, context)
        record = SpanRecord(
            span_id=each.span_id,
            parent_id=each.parent_id or None,
            name=name_of(each.operation, each.subject),
            kind=kind_of(each),
            node=context.node.name,
            start_ns=max(0, each.start_ns + offset_ns),
            end_ns=max(0, (each.end_ns or now_ns) + offset_ns),
            error=valid(each.error) or None,
            attributes=attributes if each.end_ns else {**attributes, OPEN: True},
        )
        if (size := size + len(msgspec.msgpack.encode((each.trace_id, record)))) > REPORT_BYTES_MAX:
            return Report(found, True, since_ns)
        found.append((each.trace_id, record))
    return Report(found, False, since_ns)
